"""A page that shows a model's answer while it is written, and stays exact when the server crashes.

Run it with `uvicorn examples.drafts:api`, and open http://127.0.0.1:8000. The model is a mock.
"""

import asyncio
import os
from collections.abc import AsyncIterator

from fastapi import FastAPI
from fastapi.responses import HTMLResponse

from ropewalk import App

app = App("drafts")

PAGE = """<!doctype html>
<title>Drafts</title>
<button id="ask">Draft a reply</button>
<p id="answer"></p>
<script>
ask.onclick = async () => {
  const request = {method: "POST", headers: {"content-type": "application/json"}, body: '{"ticket": 7}'};
  const run = await (await fetch("/job-runs/draft", request)).json();
  const events = new EventSource("/job-runs/draft/watch?id=" + encodeURIComponent(run.answer));
  answer.textContent = "";
  events.onmessage = ({data}) => {
    const item = JSON.parse(data);
    answer.textContent = item.is_reset ? "" : answer.textContent + item.value;
  };
  events.addEventListener("end", () => ask.textContent = "Draft another");
};
</script>
"""


async def model(ticket: int) -> AsyncIterator[str]:
    """Stand in for a language model."""
    for word in f"Thank you for ticket {ticket}. Your refund is on its way.".split():
        await asyncio.sleep(0.1)
        yield f"{word} "


@app.job
async def draft(ticket: int) -> AsyncIterator[str]:
    async for token in model(ticket):
        yield token


api = FastAPI(lifespan=app.lifespan(os.environ.get("DRAFTS_ENGINE", "sqlite:data")))
api.include_router(app.router(draft))


@api.get("/", response_class=HTMLResponse)
def page() -> str:
    return PAGE
