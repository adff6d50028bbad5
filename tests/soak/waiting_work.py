"""Once the faults end, all waiting work finishes, and nothing needs attention that the model doesn't expect."""

import re
from urllib.parse import quote

from ropewalk.errors import NotAccepted
from tests.soak import model, untidy


def check_work_finishes(wait, deployment, done, partitions):
    """The app's own bugs leave stuck runs, which an operator ends, and errors, failed jobs and dead letters."""

    def get(path, node=deployment.nodes[0]):
        if (response := deployment.get(node, path)) is None:
            raise NotAccepted("The node is down.")
        return response.json()

    def attention():
        return [entry for node in deployment.nodes for entry in get("/health", node)["attention"]]

    def abandon_stuck_runs():
        for run in (runs := get("/workflows?state=stuck")["items"]):
            assert re.search("KeyError|too_large", run["stuck"]), run
            url = f"{deployment.nodes[0].url}/workflows/{quote(run['id'], safe='')}/abandon"
            deployment.http.post(url, json={"who": "soak", "why": "It always raises."})
        return not runs

    def unfinished():
        yield from (
            each for each in get("/job-queues")["items"] if each["waiting"] + each["delayed"] + each["running"]
        )
        for state in "running", "compensating":
            yield from get(f"/workflows?state={state}")["items"]
        for node in deployment.nodes:
            for service in get("/../health", node)["services"]:
                yield from (
                    each for one in (service, *service["beside"]) for each in one["partitions"] if each["outbox"]
                )
        yield from filter(None, map(untidy.overdue_command.call_sync, range(12 * partitions)))
        letters, failed = {}, set()
        for entry in attention():
            if entry["kind"] == "dead_letters":
                letters[entry["subject"]] = int(re.search(r"has ([\d,]+)", entry["problem"])[1].replace(",", ""))
            elif entry["kind"] == "failed_jobs":
                failed.add(entry["subject"].partition("/")[2])
            elif entry["kind"] != "errors":
                yield entry
        yield from failed ^ {
            each["name"]
            for each in get("/job-queues")["items"]
            if each["failed"] and not each["name"].startswith("workflow/")
        }
        if sum(letters.values()) != model.dead_letters_of(done):
            yield letters

    def has_finished():
        if left := list(unfinished()):
            raise NotAccepted(f"Unfinished: {left}")
        return True

    if any(map(model.is_stuck, done)):
        wait(lambda: any(entry["kind"] == "workflow" for entry in attention()))
    wait(abandon_stuck_runs)
    wait(has_finished)
