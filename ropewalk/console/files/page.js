// What the console does beyond links and forms: parts of a page are replaced as they change, actions open in a dialog,
// and / goes to the search. Without this script every page can be read, and every action works.
"use strict"
const live = document.getElementById("live")
const dialog = document.getElementById("ask")
const SILENT_MS = 3000
let heard = Date.now()

const deferred = new Map()
document.addEventListener("selectionchange", () => [...deferred.values()].forEach(replaced))

// A click is lost if its link is replaced between the press and the release.
let pressed = null
document.addEventListener("pointerdown", (event) => { pressed = event.button ? null : event.target })
for (const kind of ["pointerup", "pointercancel", "contextmenu"]) {
  document.addEventListener(kind, () => setTimeout(() => { pressed = null; [...deferred.values()].forEach(replaced) }))
}

function replaced(part) {
  deferred.delete(part.id)
  const old = document.getElementById(part.id)
  if (!old || old.dataset.v === part.v) return
  // Replacing it would drop the selection of a command that is being copied.
  const selection = getSelection()
  const isCopied = !selection.isCollapsed && [...old.querySelectorAll("pre")].some((each) => each.contains(selection.anchorNode))
  if (isCopied || old.contains(pressed)) {
    deferred.set(part.id, part)
    return
  }
  const focused = old.contains(document.activeElement) ? document.activeElement : null
  const scrolled = [...old.querySelectorAll(".table")].map((each) => each.scrollLeft)
  const made = document.createElement("template")
  made.innerHTML = part.html
  old.replaceWith(made.content)
  const fresh = document.getElementById(part.id)
  fresh.querySelectorAll(".table").forEach((each, place) => { each.scrollLeft = scrolled[place] || 0 })
  if (!focused) return
  // Who moves by keyboard stays where he was.
  const same = [...fresh.querySelectorAll("a, button, input, [tabindex]")].find((each) =>
    each.tagName === focused.tagName && each.getAttribute("href") === focused.getAttribute("href") && each.textContent === focused.textContent)
  if (same) same.focus()
}

function tell() {
  const late = Date.now() - heard
  const state = late < SILENT_MS ? "Live" : `Not live: as of ${Math.round(late / 1000)} s ago`
  if (live.textContent !== state) live.textContent = state
  live.className = late < SILENT_MS ? "on" : "off"
}

if (live && document.body.hasAttribute("data-live")) {
  // Behind a proxy the console's paths may have a prefix, which the node does not see.
  const prefix = new URL(document.currentScript.src).pathname.slice(0, -"/console/page.js".length)
  const here = location.pathname.slice(prefix.length) + location.search
  const stream = new EventSource(prefix + "/console/live?of=" + encodeURIComponent(here))
  stream.onopen = () => { heard = Date.now(); tell() }
  stream.addEventListener("time", () => { heard = Date.now(); tell() })
  stream.addEventListener("title", (event) => { document.title = JSON.parse(event.data) })
  stream.addEventListener("menu", (event) => { replacedMenu(JSON.parse(event.data)) })
  stream.addEventListener("part", (event) => { if (!holdsForm(JSON.parse(event.data).id)) replaced(JSON.parse(event.data)) })
  // Another page of the same node is full, signed out, or there is nothing to follow.
  stream.addEventListener("end", (event) => { stream.close(); live.textContent = JSON.parse(event.data); live.className = "off"; clearInterval(telling) })
  const telling = setInterval(tell, 1000)
}

function replacedMenu(html) {
  const menu = document.querySelector("nav")
  if (menu.contains(document.activeElement)) return
  const made = document.createElement("template")
  made.innerHTML = html
  menu.replaceWith(made.content)
}

function holdsForm(id) {
  const part = document.getElementById(id)
  return part && part.querySelector("form") && part.contains(document.activeElement) && document.activeElement.matches("input, select")
}

document.addEventListener("click", async (event) => {
  const link = event.target.closest("a[data-ask]")
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.button) return
  event.preventDefault()
  const answer = await fetch(link.href, {headers: {accept: "text/html"}}).catch(() => null)
  const page = answer && new DOMParser().parseFromString(await answer.text(), "text/html")
  const form = page && page.querySelector(".ask")
  if (!form) { location.href = link.href; return }
  dialog.replaceChildren(document.importNode(form, true))
  dialog.showModal()
  // Never a checkbox, which the first space of a typed reason would tick.
  const first = dialog.querySelector("input:not([type=hidden], [type=checkbox], [type=radio])")
  if (first) first.focus()
})
dialog?.addEventListener("click", (event) => {
  if (event.target.closest("[data-cancel]")) { event.preventDefault(); dialog.close() }
})
// A double click sends one form.
document.addEventListener("submit", (event) => {
  if (event.target.method !== "post") return
  if (event.target.dataset.sent) event.preventDefault()
  event.target.dataset.sent = "yes"
})
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, textarea, select") || !dialog || dialog.open) return
  event.preventDefault()
  document.getElementById("find").focus()
})
