"""Tests of what the web UI shows for a state of the cluster, in a browser."""

import json
import re

import msgspec
import pytest

from raftq_k8s.cli.status import describe_document
from raftq_k8s.controllers.pods.outages import OutageHistory
from raftq_k8s.features.lease import LONGEST_LEASE
from raftq_k8s.node.status import TransferCause
from raftq_k8s.status.change_reasons import CHANGE_REASONS
from raftq_k8s.status.document_size import DocumentSize
from tests.browser.page_parts import (
    MARKS,
    card,
    change,
    expect,
    is_away,
    is_live,
    leader_and_follower,
    open_data,
    pretend_cluster,
)
from tests.support.agents.browser_cluster import page_of

axe = pytest.importorskip("axe_playwright_python.async_playwright")

pytestmark = MARKS


# ------------------------------------------------------------------------------------------------------------- cluster


async def test_label_that_contradicts_raft_is_reported(agents, cluster, page):
    _, kube = agents
    await page.goto(page_of(cluster.agents[0]))
    label = page.locator(".summary .fact").nth(3)
    await expect(label.locator("strong.good")).to_be_visible()
    kube.refuse = lambda request: 500 if request.method == "PATCH" else None
    for agent in cluster.agents:  # a busy machine may elect another leader meanwhile
        kube.touch(agent.name, labels={"role": "follower"})
    await expect(label.locator("strong.bad, strong.warn")).to_be_visible()
    await expect(label.locator("p")).to_contain_text(re.compile("|".join(agent.name for agent in cluster.agents)))
    kube.refuse = lambda request: None
    await expect(label.locator("strong.good")).to_be_visible()


async def test_label_is_unknown_until_the_pods_have_been_read(cluster, page):
    await pretend_cluster(page, cluster.agents[0], label={"pending": True, "labelled_leaders": None, "leaders": []})
    await expect(page.locator(".summary .fact").nth(3).locator("strong")).to_have_text("unknown")


async def test_former_leader_that_keeps_the_label_is_named(cluster, page):
    agent = cluster.agents[0]
    members = json.loads((await agent.request("GET", "/v1/cluster")).body)["members"]
    holder = members[0] | {"role": "follower", "label": "leader"}
    await pretend_cluster(page, agent, leader=None, label_holder=holder["name"], members=[holder])
    await expect(page.locator("h1 .dot.warn")).to_be_visible()
    await expect(page.locator(".summary .fact").nth(3).locator("strong.warn")).to_have_text(holder["name"])
    await expect(page.locator(".card .warning", has_text="label")).to_have_count(0)


@pytest.mark.parametrize(("outage_s", "alerts"), [(0.1, 0), (1.0, 1)])
async def test_moment_without_a_label_in_a_handover_is_no_alert(cluster, page, outage_s, alerts):
    problem = {"code": "no-leader-endpoint", "message": "no endpoint"}
    outage = {"duration_s": outage_s, "at_least": False}
    await pretend_cluster(page, cluster.agents[0], leader_endpoints=[], outage=outage, routing_problems=[problem])
    await is_live(page)
    assert [await page.locator(part).count() for part in (".routing", "h1.bad", ".card.failing")] == [alerts] * 3


async def test_unready_leader_is_not_green(agents, cluster, page):
    _, kube = agents
    leader, follower = await leader_and_follower(cluster)
    await page.goto(page_of(follower))
    await expect(page.locator(".summary strong.good")).to_be_visible()
    await expect(page.locator(".routing")).to_have_count(0)
    try:
        for agent in (*(each for each in cluster.agents if each is not leader), leader):  # no pod can take over
            kube.set_ready(agent.name, False)
        await expect(page.locator("[data-code=leader-pod-not-ready]")).to_contain_text(leader.name)
        await expect(page.locator("[data-code=no-leader-endpoint]")).to_be_visible()
        await expect(page.locator(".summary .good")).to_have_count(0)
        await expect(page.locator(".card.failing .about .bad")).to_have_count(1)
        await expect(page.locator(".card .about .warn")).to_have_count(2)
        await page.reload()
        headline = re.compile(rf"The leader {leader.name} is not ready for \d")
        await expect(page.get_by_role("heading", level=1)).to_contain_text(headline)
        await expect(page.locator(".bands .no-traffic")).not_to_have_count(0)
    finally:
        for agent in (leader, *cluster.agents):
            kube.set_ready(agent.name, True)
    await expect(page.locator(".routing")).to_have_count(0)
    await expect(page.locator("h1 .dot.good")).to_be_visible()
    await expect(page.locator(".bands .no-traffic")).not_to_have_count(0)


async def test_outage_from_before_the_page_was_opened_is_drawn_on_each_leader(cluster, page):
    first, second = (agent.name for agent in cluster.agents[:2])
    failovers = [change(900, None, first, 1, reason="first"), change(980, first, second, 2)]
    outage = {"leader_endpoints": [], "outage": {"duration_s": 30, "at_least": True}}
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers, **outage)
    await expect(page.get_by_role("heading", level=1)).to_contain_text("for at least 30 s")
    await expect(page.locator(".bands .no-traffic")).to_have_count(2)
    await expect(page.locator(".legend .no-traffic")).to_be_visible()
    await expect(page.locator(".bands .traffic-unknown")).to_have_count(1)  # the agent started 10 seconds ago


async def test_period_without_the_kubernetes_api_is_drawn_as_unknown(cluster, page):
    failovers = [change(900, None, cluster.agents[0].name, 1, reason="first")]
    observed = OutageHistory(200.0, periods=(), unknown=[(40.0, 20.0)])
    await pretend_cluster(page, cluster.agents[0], observed, at=1000, failovers=failovers)
    await expect(page.locator(".bands .traffic-unknown")).to_have_count(1)


@pytest.mark.parametrize(("size_bytes", "is_nearly_full"), [(800 << 10, False), (60 << 20, True)])
async def test_document_has_the_size_and_the_warning_of_the_command_line(cluster, page, size_bytes, is_nearly_full):
    size = DocumentSize(size_bytes, 64 << 20, 1200)
    await pretend_cluster(page, cluster.agents[0], document=msgspec.to_builtins(size))
    fact = page.locator(".fact", has_text="Replicated data")
    await expect(fact.locator("strong, p")).to_have_text(re.split("[:,] ", describe_document(size)))
    assert await fact.locator(".warn").count() == is_nearly_full
    assert await page.get_by_role("alert").filter(has_text="507").count() == is_nearly_full


async def test_stalled_disks_are_named_in_the_summary_and_on_their_cards(cluster, page):
    healthy, *others = msgspec.json.decode((await cluster.agents[0].get("/v1/cluster")).body)["members"]
    stalled = [member | {"disk_stalled_s": 45.0} for member in others]
    await pretend_cluster(page, cluster.agents[0], members=[healthy, *stalled], tolerates=-1)
    names = [member["name"] for member in stalled]
    await expect(page.locator(".fact", has_text="Failure tolerance")).to_contain_text(", ".join(names))
    await expect(page.locator(".card", has_text="Stalled disk").locator("h3")).to_have_text(names)


async def test_routing_problem_of_a_later_release_is_text(cluster, page):
    markup = "<img src=x onerror=alert(1)>"
    await pretend_cluster(page, cluster.agents[0], routing_problems=[{"code": "new", "message": markup}])
    await expect(page.locator("[data-code=new]")).to_have_text(markup)
    await expect(page.locator(".summary .good")).to_have_count(0)


@pytest.mark.parametrize("half", [0, 1])  # the page lists only the last 8 changes
async def test_transfers_show_the_same_causes_as_the_command_line(cluster, page, half):
    causes = {"later-cause": "later-cause"} | {
        each.value: CHANGE_REASONS[each].text for each in [*TransferCause][half::2]
    }
    failovers = [change(900 + n, "raftq-0", "raftq-1", n) | {"cause": cause} for n, cause in enumerate(causes)]
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers, last_failover=failovers[-1])
    newest_first = list(reversed(causes.values()))
    await expect(page.locator("td.reason")).to_contain_text(newest_first)
    await expect(page.locator(".summary .cause")).to_contain_text(newest_first[0])


async def test_election_before_a_restart_of_all_agents_is_not_shown_as_the_last(cluster, page):
    failovers = [change(400, "raftq-0", "raftq-1", 2), change(990, None, "raftq-2", 3, reason="first")]
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers, last_failover=failovers[0])
    await expect(page.locator(".fact", has_text="Last election").locator("strong")).to_have_text("unknown")


@pytest.mark.long
async def test_removed_leader_keeps_its_band_while_it_is_in_the_range(cluster, page):
    name = cluster.agents[0].name
    earlier = [change(100, None, "raftq-5", 1, reason="first"), change(200, "raftq-5", name, 2)]
    failovers = [*earlier, change(970, name, "raftq-4", 3), change(990, "raftq-4", name, 4)]
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers)
    await expect(page.locator(".band-names .removed")).to_have_text(["raftq-4"])
    await expect(page.locator("svg rect.leads")).to_have_count(3)
    await expect(page.locator("svg line.passes")).to_have_count(2)


async def test_singleton_is_seen_through_any_agent(cluster, page):
    leader, follower = await leader_and_follower(cluster)

    async def ask(action, **body):
        response = await leader.request("POST", f"/v1/elections/jobs/{action}", json.dumps(body).encode())
        assert response.status == 200, response.body
        return json.loads(response.body)

    await page.goto(page_of(follower))
    await expect(page.locator("#roles")).to_be_visible()
    await expect(page.locator("#programs")).to_have_count(0)
    key = "0123456789abcdef"
    joined = {"token": None}
    while joined["token"] is None:  # a new cluster first waits for the leases of unknown singletons to expire
        joined = await ask("join", key=key, pod="jobs-1-a", stops_within_ms=LONGEST_LEASE, hold_ms=2000)
    await ask("renew", token=joined["token"], key=key)
    row = page.get_by_role("row").filter(has_text="jobs-1-a")
    await expect(row.locator("td").last.locator(".warn")).to_be_visible()  # there is no standby
    await ask("stopped", token=joined["token"], key=key)
    await expect(row).to_have_count(0)


def program(name, pod, **changes):
    return {
        "namespace": "shop",
        "name": name,
        "holder": pod,
        "runs": True,
        "since": "2026-12-21T09:00:00Z",
        "waiting": [],
    } | changes


async def show_workloads(page, **changes):
    """Respond to all further requests for `/ui/workloads` with the given fields."""
    found = {"elections": [], "services": [], "problem": None, "namespaces": {}} | changes
    await page.route("**/ui/workloads", lambda route: route.fulfill(json=found))


async def test_names_of_workloads_are_text_and_fit_a_phone(cluster, page):
    markup, long = "<img src=x onerror=alert(1)>", "billing-reconciliation-" * 8
    service = {
        "namespace": markup,
        "name": long,
        "leader": long,
        "works": True,
        "since": markup,
        "spares": [markup] * 3,
    }
    await show_workloads(
        page, elections=[program(markup, long, problem=markup)], services=[service], namespaces={long: markup}
    )
    await page.set_viewport_size({"width": 390, "height": 800})
    await page.goto(page_of(cluster.agents[0]))
    await expect(page.get_by_text(markup, exact=True)).to_have_count(1)
    await expect(page.get_by_role("cell", name=f"shop/{markup}")).to_be_visible()
    assert await page.locator("img").count() == 0
    assert await page.evaluate("document.documentElement.scrollWidth") <= 390


@pytest.mark.long
async def test_standbys_are_counted_by_pod(cluster, page):
    elections = [
        program("jobs", "web-a", waiting=["web-b", "web-c"] * 4 + ["web-a"] * 3),
        program("mail", "web-a", waiting=["web-a"] * 3),
        program("local", "laptop", namespace="", waiting=["laptop"]),
    ]
    await show_workloads(page, elections=elections)
    await page.goto(page_of(cluster.agents[0]))
    cells = page.locator("[aria-labelledby=programs] tbody td:last-child")
    await expect(cells).to_have_text(["web-b (4) and 1 more", "only in the same pod", "laptop"])
    await expect(cells.first).to_have_attribute("title", "web-b (4), web-c (4)")
    await expect(cells.locator(".warn")).to_have_count(1)


@pytest.mark.long
async def test_members_stand_above_the_optional_features(cluster, page):
    await show_workloads(page, elections=[program("jobs", "jobs-1-a")])
    await page.goto(page_of(cluster.agents[0]))
    await expect(page.locator("#members, #programs")).to_have_text(["Members", "Singletons"])


async def test_singleton_that_has_exited_runs_nowhere(cluster, page):
    await show_workloads(page, elections=[program("jobs", "jobs-1-a", runs=False)])
    await page.goto(page_of(cluster.agents[0]))
    await expect(page.locator("[aria-labelledby=programs] tbody td").nth(1)).to_have_text("not running")


async def test_state_of_a_singleton_is_unknown_while_there_is_no_leader(cluster, page, snapshot):
    await show_workloads(page, elections=[program("jobs", "jobs-1-a")])
    await page.goto(page_of(cluster.agents[0]))
    row = page.get_by_role("row").filter(has_text="jobs-1-a")
    await expect(row.locator(".dot.good")).to_be_visible()
    await show_workloads(page, problem="the cluster has no leader")
    notice = page.locator(".notice", has_text="the cluster has no leader")
    snapshot(await notice.inner_text())
    await expect(row).to_contain_text("unknown")
    await expect(row.locator(".good")).to_have_count(0)


async def test_leader_from_before_all_agents_restarted_has_led_for_longer_than_they_know(cluster, page, snapshot):
    leader, follower = await leader_and_follower(cluster)
    seen = change(1000, None, follower.name, 1, reason="first")
    now = change(1020.163, follower.name, leader.name, 2)
    await pretend_cluster(page, follower, at=1060, term=2, failovers=[seen, now])
    cells = page.locator("[aria-labelledby=changes] tbody tr").last.locator("td")
    await expect(cells.nth(3)).to_contain_text("20 s")
    snapshot(await cells.nth(3).inner_text())  # the duration is a lower bound
    snapshot(await cells.last.inner_text())


@pytest.mark.parametrize(("age_s", "shown"), [(90, "1 min"), (600, "5 min")])
async def test_first_period_suits_the_age_of_the_cluster(cluster, page, age_s, shown):
    agent = cluster.agents[0]
    await pretend_cluster(page, agent, at=1000, failovers=[change(1000 - age_s, None, agent.name, 1, reason="first")])
    await expect(page.get_by_role("radio", name=shown, exact=True)).to_be_checked()


@pytest.mark.long
async def test_numbers_above_the_band_are_explained(cluster, page):
    leader, follower = await leader_and_follower(cluster)
    await pretend_cluster(page, leader, at=1000, failovers=[change(990, follower.name, leader.name, 2)])
    await expect(page.locator("svg text.change")).to_have_text("163 ms")
    await expect(page.locator("[aria-labelledby=roles] .legend b")).to_have_text("163 ms")


@pytest.mark.long
async def test_what_has_no_value_is_left_out(cluster, page, snapshot):
    """No client has written data, and the agents do not run on Kubernetes."""
    empty = {"size_bytes": 2, "limit_bytes": 1000, "key_count": 0}
    await pretend_cluster(page, cluster.agents[0], label=None, document=empty)
    plots = page.locator(".plots h3")
    await expect(plots).to_have_count(1)
    snapshot(await plots.inner_text())  # only the round trip time has values
    await expect(page.locator(".summary .fact")).to_have_count(3)  # without the leader label and the data


@pytest.mark.long
async def test_leader_of_an_earlier_day_has_its_date(cluster, page):
    agent = cluster.agents[0]
    await pretend_cluster(page, agent, at=1_000_100, failovers=[change(1_000_000, None, agent.name, 1)])
    await expect(page.get_by_role("row").nth(1)).to_contain_text("Jan 1")  # the 12th or 13th, by the time zone


async def test_rare_values_are_drawn_as_points(cluster, empty_page):
    found = await empty_page.evaluate(
        "async (values) => (await import(new URL('ui/files/plots.js', location))).lonely(values)",
        [5, None, 6, 7, None, 8, None],
    )
    assert found == [0, 5]


async def test_crowded_latency_axis_has_only_numbers_as_labels(cluster, page):
    await page.goto(page_of(cluster.agents[0]))
    await page.evaluate(
        """async () => {
          window.labels = [];
          const box = document.body.appendChild(document.createElement("div"));
          CanvasRenderingContext2D.prototype.fillText = function (text) {
            if (box.contains(this.canvas) && text.endsWith("s")) labels.push(text);
          };
          const { render } = await import(new URL("ui/files/preact.js", location));
          const { html } = await import(new URL("ui/files/html.js", location));
          const { Lines } = await import(new URL("ui/files/plots.js", location));
          const lines = new Map([["raftq-0", [0.5, 5000]]]);
          render(html`<${Lines} lines=${lines} times=${[1, 2]} view=${{ at: 2, members: [] }} range=${60} />`, box);
        }"""
    )
    await page.wait_for_function("() => labels.length > 1")
    assert set(await page.evaluate("labels")) <= {"0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s"}


@pytest.mark.long
async def test_long_time_of_the_leader_is_on_one_line(cluster, page):
    await page.set_viewport_size({"width": 1280, "height": 800})
    leader, _ = await leader_and_follower(cluster)
    await page.goto(page_of(leader))
    time = card(page, leader).locator("dd").nth(1)
    one_line = await time.evaluate("element => element.clientHeight")
    await time.evaluate("element => { element.textContent = '10 min 37 s' }")
    assert await time.evaluate("element => element.clientHeight") == one_line


async def test_recording_begins_again_after_the_clock_was_set_back(cluster, empty_page):
    times = await empty_page.evaluate(
        """async () => {
          const recording = new (await import(new URL("ui/files/recording.js", location))).Recording();
          const view = { members: [], failovers: [], traffic: {}, outages: [], outages_known_from: 0 };
          for (const at of [5000, 5001, 1000, 1001]) recording.add({ ...view, at });
          return recording.times;
        }"""
    )
    assert times == [1000, 1001]


# ------------------------------------------------------------------------------------------------------- accessibility


async def test_axe_finds_nothing_serious_in_either_theme(cluster, page):
    leader, follower = await leader_and_follower(cluster)
    await page.goto(page_of(follower))
    await is_live(page)
    await open_data(page)
    await leader.kill()
    await is_away(page, leader)
    for theme in "light", "dark":
        await page.emulate_media(color_scheme=theme)
        found = await axe.Axe().run(page)
        serious = [each for each in found.response["violations"] if each["impact"] in ("serious", "critical")]
        assert serious == [], f"{theme}: {found.generate_report()}"


async def test_page_fits_a_phone(cluster, page):
    long = "raftqofthewholepaymentsdepartment-0"
    await page.set_viewport_size({"width": 390, "height": 800})
    await pretend_cluster(page, cluster.agents[0], leader=long)
    await expect(page.get_by_role("heading", level=1)).to_contain_text(long)
    assert await page.evaluate("document.documentElement.scrollWidth") <= 390


async def test_newest_labels_of_the_band_do_not_overlap_on_a_phone(cluster, page):
    first, second = (agent.name for agent in cluster.agents[:2])
    failovers = [change(960, second, first, 2), change(984, first, second, 3), change(1000, second, first, 4)]
    await page.set_viewport_size({"width": 360, "height": 740})
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers)
    labels = page.locator("svg text.change")
    await expect(labels.nth(1)).to_be_visible()
    newest, older = [await labels.nth(position).bounding_box() for position in (0, 1)]
    assert older["x"] + older["width"] < newest["x"]


async def test_each_reason_of_the_history_can_be_read_on_a_phone(cluster, page):
    reasons = ["first", "connection-lost", "silent"]
    names = [None, *(f"raftq-of-the-payments-{number}" for number in range(3))]
    failovers = [change(900 + n, *names[n : n + 2], n + 1, reason) for n, reason in enumerate(reasons)]
    await page.set_viewport_size({"width": 360, "height": 740})
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers)
    for reason in reasons:
        cell = page.locator(".history").get_by_role("cell", name=CHANGE_REASONS[reason].text)
        await cell.scroll_into_view_if_needed()
        await expect(cell).to_be_in_viewport(ratio=0.99)
        assert await cell.evaluate("cell => cell.scrollWidth <= cell.clientWidth")
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360
