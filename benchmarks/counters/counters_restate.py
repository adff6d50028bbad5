"""A counter as a Restate virtual object. `counters.restate_server` runs it, in an environment with the SDK."""

import restate

counter = restate.VirtualObject("Counter")


@counter.handler()
async def add(context: restate.ObjectContext, amount: int) -> int:
    """Add to the counter, and return its total."""
    total: int = (await context.get("total") or 0) + amount
    context.set("total", total)
    return total


app = restate.app([counter])
