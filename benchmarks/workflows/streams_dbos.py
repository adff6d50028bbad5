"""Streams on DBOS, in a process whose environment has it. It answers the lines of `workflows.streams_ropewalk`."""

import asyncio
import sys

from dbos import DBOS

TOKEN_S = 0.02


@DBOS.step()
async def generate(tokens: int) -> None:
    """Write the tokens."""
    for number in range(tokens):
        await asyncio.sleep(TOKEN_S)
        await DBOS.write_stream_async("text", f"word{number} ")


@DBOS.workflow()
async def draft(tokens: int) -> None:
    """Write a whole stream."""
    await generate(tokens)
    await DBOS.close_stream_async("text")


async def follow(tokens: int) -> None:
    """Start a stream, and check what its reader gets."""
    handle = await DBOS.start_workflow_async(draft, tokens)
    values = [value async for value in DBOS.read_stream_async(handle.workflow_id, "text")]
    if values != [f"word{number} " for number in range(tokens)]:
        raise AssertionError(values)


async def main() -> None:
    """Answer the lines."""
    while line := await asyncio.to_thread(sys.stdin.readline):
        streams, tokens = map(int, line.split())
        await asyncio.gather(*(follow(tokens) for _ in range(streams)))
        print("done", flush=True)


if __name__ == "__main__":
    DBOS(config={"name": "streams", "system_database_url": sys.argv[1], "log_level": "ERROR"})
    DBOS.launch()
    asyncio.run(main())
