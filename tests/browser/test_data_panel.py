"""Tests of the web UI's data panel in a browser, with a real agent."""

import asyncio
import json

import pytest
import pytest_asyncio

from raftq_k8s.client import Client
from tests.browser.page_parts import MARKS, expect, open_data
from tests.support.agents.browser_cluster import page_of
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import repaired

pytestmark = MARKS

EVENTS = "**/ui/events*"
LISTINGS = "**/v1/data?*"
LONG = "x" * 10_000
"""A value that the panel downloads only when its row is opened."""


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def single_agent(tmp_path_factory):
    async with PatientCluster(tmp_path_factory.mktemp("agent"), members=1) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="session")
async def panel(single_agent, page, request):
    async with repaired(single_agent, request) as running, Client(running.agents[0].url, timeout_s=60.0) as client:
        yield Panel(page, running.agents[0], client)


class Panel:
    def __init__(self, page, agent, client):
        self.page = page
        self.agent = agent
        self.client = client
        self.names = page.locator(".keys .key")
        self.value = page.locator(".keys pre")
        self.notice = page.locator(".data .notice")
        self.status = page.locator(".pager").get_by_role("status")

    async def show(self, document, megabits_per_s=None):
        await self.client.replace(document)
        await self.page.goto(page_of(self.agent))
        await self.page.wait_for_function("() => document.querySelector('details.panel')")
        if megabits_per_s:
            self.devtools = await self.page.context.new_cdp_session(self.page)
            await self.devtools.send("Network.enable")
            link = {"offline": False, "latency": 10, "downloadThroughput": megabits_per_s * 125_000}
            await self.devtools.send("Network.emulateNetworkConditions", link | {"uploadThroughput": -1})
        await open_data(self.page)

    async def listed(self):
        """Wait until the panel has loaded its page, and return the names exactly as they are shown."""
        await self.page.wait_for_function("() => document.querySelector('.data[aria-busy=false] .keys')")
        return await self.names.all_inner_texts()

    async def search(self, text):
        await self.page.locator("#prefix").fill(text)
        return await self.listed()

    def button(self, name):
        return self.page.locator(".data").get_by_role("button", name=name)

    async def turn(self, direction):
        await self.button(direction).click()
        return await self.listed()

    async def pages(self):
        pages = [await self.listed()]
        while await self.button("Next").is_enabled():
            pages.append(await self.turn("Next"))
        return pages

    async def open(self, position=0):
        await self.names.nth(position).click()
        return await self.value.text_content()


# ------------------------------------------------------------------------------------------------------ names and pages


async def test_key_is_found_by_its_name_among_older_keys_that_start_with_it(panel):
    await panel.show({f"user/{number}": number for number in reversed(range(20_000))})
    assert (await panel.search("user/7"))[:3] == ["user/7", "user/70", "user/700"]
    assert await panel.open() == "7"


async def test_pages_show_every_key_once_in_both_directions(panel):
    names = [*map(str, range(120)), "\uff5e", "\U0001f600", *(f"a+b & %41#?/{number}" for number in range(28))]
    await panel.show(dict.fromkeys(reversed(names), 0))
    ordered = sorted(names, key=str.encode)
    first, second, third = await panel.pages()
    assert [first, second, third] == [ordered[:50], ordered[50:100], ordered[100:]]
    await expect(panel.button("Next")).to_be_focused()
    await panel.page.keyboard.press("Enter")
    assert await panel.listed() == third
    assert await panel.turn("Previous") == second
    assert await panel.turn("Previous") == first
    await expect(panel.button("Previous")).to_be_focused()
    assert await panel.search("1") == [name for name in ordered if name.startswith("1")]
    await expect(panel.button("Previous")).to_be_disabled()


async def test_unusual_names_look_different_and_lead_to_their_values(panel):
    shown = {
        "": '""',
        "..": "..",
        "a b": "a b",
        "a b ": '"a b "',
        "a  b": '"a  b"',
        "a\nb": r'"a\nb"',
        "a\u00a0b": r'"a\u00a0b"',
        "a\u202eb": r'"a\u202eb"',
        '"a b "': r'"\"a b \""',
        "b/../%2F+#?&": "b/../%2F+#?&",
    }
    await panel.show({name: [name, LONG] for name in shown})
    assert await panel.listed() == [shown[name] for name in sorted(shown)]
    for name in reversed(shown):
        assert (await panel.search(shown[name]))[0] == shown[name]
        assert json.loads(await panel.open()) == [name, LONG]


async def test_invisible_characters_are_escaped_unless_they_belong_to_an_emoji_or_a_word(panel):
    heart, coder, persian = "\u2764\ufe0f", "\U0001f469\u200d\U0001f4bb", "\u0645\u06cc\u200c\u0631\u0648\u0645"
    plain = [heart, coder, persian, "1\ufe0f\u20e3", "\u0915\u094d\u200d\u0937", "\u845b\U000e0100"]
    shown = {name: name for name in plain} | {
        f"{heart}\ufe0f": rf'"{heart}\ufe0f"',
        f"{coder}\u200d": rf'"{coder}\u200d"',
        f"{persian}\u200c": rf'"{persian}\u200c"',
        f"\u200c{persian}": rf'"\u200c{persian}"',
        "ad\u200cmin": r'"ad\u200cmin"',
        "a\ufe0f": r'"a\ufe0f"',
        "1\ufe0f": r'"1\ufe0f"',
    }
    await panel.show(dict.fromkeys(shown, 0))
    assert await panel.listed() == [shown[name] for name in sorted(shown)]


async def test_name_in_quotes_is_found_as_it_is_and_as_it_is_shown(panel):
    await panel.show({'"a"': 1, "a": 2})
    shown = r'"\"a\""'
    assert await panel.search('"a"') == [shown]
    assert await panel.search(shown) == [shown]


async def test_data_is_text_and_never_markup(panel):
    markup = "<img src=x onerror=alert(1)>"
    await panel.show({})
    value = f'{{"html": "{markup}",\n "2": 12345678901234567890, "1": 1.0}}'
    await panel.agent.request("PUT", "/v1/data", f'{{"{markup}": {value}}}'.encode())
    assert await panel.search("<") == [markup]
    assert await panel.open() == value
    assert await panel.page.locator("img").count() == 0


@pytest.mark.parametrize("width", [360, 1280])
async def test_long_names_and_the_start_of_values_are_visible(panel, width):
    names = [f"tenants/acme-corporation/sessions/3f2a9c1e-000{number}" for number in (1, 2)] + ["w" * 256 + "." * 256]
    await panel.page.set_viewport_size({"width": width, "height": 800})
    await panel.show(dict.fromkeys(names, LONG))
    assert await panel.listed() == names
    assert json.loads(await panel.open(2)) == LONG
    is_cut = "element => element.scrollWidth > element.clientWidth || element.scrollHeight > element.clientHeight"
    assert [await name.evaluate(is_cut) for name in await panel.names.all()] == [False] * 3
    assert (await panel.page.locator(".keys .value").first.bounding_box())["width"] > width / 3
    assert await panel.page.evaluate("document.documentElement.scrollWidth") <= width


async def test_search_on_a_phone_has_large_controls_that_stay_in_place(panel):
    await panel.page.set_viewport_size({"width": 360, "height": 740})
    await panel.show({f"key/{number}": 0 for number in range(50)})
    await panel.listed()
    field = panel.page.locator("#prefix")
    await field.evaluate("field => field.scrollIntoView()")
    place = await field.bounding_box()
    assert await panel.search("nothing") == []
    assert await field.bounding_box() == place
    controls = panel.page.locator("button, #prefix, .range label, summary")
    assert min(await controls.evaluate_all("controls => controls.map((control) => control.offsetHeight)")) >= 44


# --------------------------------------------------------------------------------------------------------- large values


async def test_large_value_is_laid_out_only_where_it_is_seen_and_is_copied_whole(panel):
    coder = "\U0001f469\u200d\U0001f4bb"
    value = f'"{coder * 8000}"'
    await panel.show({})
    await panel.agent.request("PUT", "/v1/data/emoji", value.encode())
    await panel.open()
    pieces = panel.value.locator("span")
    assert {piece.replace(coder, "") for piece in await pieces.all_text_contents()} == {'"', ""}
    assert await pieces.last.inner_text() == ""  # the browser has not rendered it
    await panel.value.select_text()
    assert await panel.page.evaluate("getSelection().toString()") == value


async def test_large_value_and_its_neighbours_are_shown_over_a_slow_link(panel):
    document = {"report-full": "é" * 250_000, "report": 1, "report-short": 2, "after": 3}
    await panel.show(document, megabits_per_s=10)
    assert await panel.listed() == sorted(document)
    assert await panel.search("report-full") == ["report-full"]
    assert json.loads(await panel.open()) == document["report-full"]


async def test_large_values_are_downloaded_one_at_a_time(panel):
    await panel.show({name: name * 10_000 for name in "abc"})
    await panel.listed()
    held = asyncio.Queue()
    await panel.page.route(LISTINGS, held.put_nowait)
    for position in range(3):
        await panel.names.nth(position).click()
    for count in 1, 2, 3:
        read = await held.get()
        await expect(panel.page.get_by_text("Loading the value")).to_have_count(4 - count)
        assert held.empty()
        await read.continue_()
    await expect(panel.value).to_have_count(3)


async def test_large_values_are_listed_without_downloading_them(panel):
    document = {f"{number:02}": "x" * 1_000_000 for number in range(12)}
    requests, received = [], []
    panel.page.on("request", lambda request: requests.append(request) if "/v1/data" in request.url else None)
    await panel.show(document, megabits_per_s=5)
    panel.devtools.on("Network.dataReceived", lambda event: received.append(event["dataLength"]))
    first, second = await panel.pages()
    assert first + second == list(document)
    assert len(requests) <= len(document) + 2
    assert 0 < sum(received) < 6_000_000


async def test_keys_do_not_depend_on_where_the_network_cuts_the_response(panel):
    values = {'a{"': '"\\"}{\\\\"', "b": '[{"c": {}}, "}"]', "c": "1" * 8000, "d": "1" * 8001, "e": "0"}
    members = ",".join(f'{json.dumps(name)}:{{"revision":1,"value":{value}}}' for name, value in values.items())
    await panel.show({})
    outcomes = await panel.page.evaluate(
        """async ([head, rest]) => {
          const { parseListing } = await import(new URL("ui/files/listing.js", location));
          const lengths = [...Array(rest.length + 1).keys()].filter((length) => length % 8000 < 250);
          const outcomes = lengths.map((length) => parseListing(head + rest.slice(0, length)).keys);
          return [...new Set(outcomes.map((keys) => JSON.stringify(keys.map((key) => [key.value, key.isWhole]))))];
        }""",
        ['{"revision":1,"order":"name","keys":{', members + "}}"],
    )
    expected = [[value[:8000], len(value) <= 8000] for value in values.values()]
    assert [json.loads(outcome) for outcome in outcomes] == [expected[:number] for number in range(5)]


# ------------------------------------------------------------------------------------------------- changes and failures


async def test_changes_appear_without_losing_the_page_the_open_row_or_the_selection(panel):
    await panel.show({f"key/{number:03}": LONG if number >= 98 else 0 for number in range(100)})
    await panel.listed()
    second = await panel.turn("Next")
    await panel.open(48)
    await panel.names.last.click()
    await panel.value.nth(1).select_text()
    await panel.client.patch({"key/098": LONG + "new", "key/050a": 0})  # pushes the last row to the third page
    await expect(panel.value.first).to_contain_text("new")
    await expect(panel.names).to_have_text([second[0], "key/050a", *second[1:]])
    assert json.loads(await panel.page.evaluate("getSelection().toString()")) == LONG
    assert await panel.turn("Next") == ["key/099"]


async def test_slow_read_has_a_message_and_is_not_restarted_by_a_change(panel):
    held = asyncio.Queue()
    await panel.page.route(LISTINGS, held.put_nowait)
    await panel.show({"a": 1})
    read = await held.get()
    await expect(panel.status).not_to_be_empty()
    await panel.client.put("b", 2)
    await expect(panel.page.locator(".summary")).to_contain_text("2 keys")
    await read.continue_()
    assert await panel.listed() == ["a", "b"]
    assert held.empty()


async def test_panel_recovers_when_the_agent_is_back(panel):
    await panel.show({"a": 1, "b": 2})
    await panel.listed()
    await panel.agent.kill()
    await panel.page.locator("#prefix").fill("b")
    await expect(panel.notice).to_be_visible()
    await expect(panel.notice).not_to_contain_text("fetch")
    await expect(panel.names).to_have_count(0)
    panel.agent.start()
    await expect(panel.names).to_have_text(["b"])
    await expect(panel.notice).to_have_count(0)


async def test_other_data_with_the_same_revision_is_shown_after_a_visible_disconnection(panel):
    async def replace_value(route):
        await route.fulfill(body=(await (await route.fetch()).text()).replace("old", "new"))

    await panel.show({f"key/{number:02}": LONG + "old" if number == 49 else 0 for number in range(50)})
    await panel.listed()
    await panel.open(49)
    await panel.page.route(EVENTS, lambda route: route.abort())
    await expect(panel.page.get_by_role("alert")).to_be_in_viewport()
    await panel.page.route(LISTINGS, replace_value)
    await panel.page.unroute(EVENTS)
    await expect(panel.value).to_contain_text("new")


async def test_document_without_keys_is_shown_neither_as_empty_nor_with_its_former_keys(panel):
    await panel.show({"a": 1})
    await panel.listed()
    await panel.client.replace([1, 2])
    await panel.button("Refresh").click()
    await expect(panel.notice).to_contain_text("raftq data get")
    await expect(panel.names).to_have_count(0)
    await expect(panel.status).to_be_empty()
