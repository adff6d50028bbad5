"""A demonstration's pages in a real browser."""

import asyncio
from itertools import count

from ropewalk.console import el, serving_demo
from tests.console.test_browser import arrive
from tests.systems.logistics.map.browser import opened


def test_a_slow_click_follows_a_link_in_a_section_that_keeps_changing() -> None:
    renderings = count()

    def render(name):
        number = next(renderings)
        return {"link": [el("a", f"<b>{name} {number}", href="/demo/other")], "number": [el("p", number)]}

    def browse(url):
        with opened(url) as page:
            box = page.run("document.querySelector('#link a').getBoundingClientRect().toJSON()")
            mouse = {"x": box["x"] + 5, "y": box["y"] + 5, "button": "left", "clickCount": 1}
            number = "Number(document.getElementById('number').textContent)"
            page.wait(f"{number} > 1")
            page.ask("Input.dispatchMouseEvent", type="mousePressed", **mouse)
            page.wait(f"{number} > {page.run(number)}")
            page.ask("Input.dispatchMouseEvent", type="mouseReleased", **mouse)
            arrive(page, "document.getElementById('link').textContent.startsWith('<b>other')")

    async def serve():
        async with serving_demo("Counting", render, port=0) as url:
            await asyncio.to_thread(browse, url)

    asyncio.run(serve())
