"""Workers don't repeat each other's random values."""

import gc
from copy import deepcopy
from random import Random, SystemRandom

import numpy as np

from ropewalk.host.random_generators import random_generators, reseed


def test_each_generator_is_found_and_leaves_the_sequence_of_its_copy():
    own = [Random(), np.random.default_rng(), np.random.RandomState()]
    system = SystemRandom()
    # Other tests rely on the seeds of their generators.
    found = {id(each): each for each in random_generators()}
    gc.freeze()
    copies = deepcopy(own)
    reseed([found[id(each)] for each in (own[0], own[1].bit_generator, own[2]._bit_generator, system)])
    assert id(np.random.get_bit_generator()) in found
    assert all(each.random() != copy.random() for each, copy in zip(own, copies, strict=True))
