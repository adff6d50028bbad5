cimport cython


@cython.locals(states=dict, pending=list, parts=list, slots=tuple)
cpdef dict states_of(values)
