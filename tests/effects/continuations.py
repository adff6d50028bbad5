"""Orders whose runs continue as new a few times before the charge. Each of those runs sends one reminder.

An early approval or cancellation must cross the continuations. A reminder names the one before it, so the provider's
books show one that is sent twice, and a key that two runs share.
"""

from collections import Counter

REMIND = """
async def remind(id: str, after: str) -> str | None:
    return await post("/reminders", this_step().key, order=id, after=after)


async def post("""

CONTINUE = """    if left:
        reminder = await flow.do(remind, id, after, after_archive=True)
        flow.continue_as_new(id, left - 1, reminder)
    order = await flow.do(load, id)"""


def continuation_edits(random):
    """Return the edits of the book's code."""
    return [
        ("\nasync def post(", random.choice(["", "\n@app.job"]) + REMIND),
        ("flow: Flow, id: str", f'flow: Flow, id: str, left: int = {random.randint(1, 3)}, after: str = ""'),
        ("    order = await flow.do(load, id)", CONTINUE),
    ]


def repeated_reminders(provider):
    """Return the reminders that more than one has followed."""
    counts = Counter(body["after"] for (path, body), _ in provider.replies.values() if path == "/reminders")
    return [after for after, count in counts.items() if after and count > 1]
