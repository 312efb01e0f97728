"""Tests of how the response to a watch request is split into events."""

import json

import pytest

from raftq_k8s.kube.watch_events import WatchFailed, read_events


def line(kind, **found):
    return json.dumps({"type": kind, "object": found}).encode() + b"\n"


async def read(body, size=50_000):
    async def chunks():
        for at in range(0, len(body), size):
            yield body[at : at + size]

    return [event async for event in read_events(chunks())]


async def test_large_objects_and_bookmarks_are_read_and_an_incomplete_line_is_dropped():
    pod = {"metadata": {"name": "a", "resourceVersion": "8"}, "spec": {"large": "x" * 1_000_000}}
    deleted, bookmark = await read(line("DELETED", **pod) + line("BOOKMARK", metadata={"resourceVersion": "9"}) + b'{"')
    assert (deleted.name, deleted.resource_version, json.loads(deleted.encoded)) == ("a", "8", pod)
    assert (deleted.is_deleted, bookmark.is_deleted) == (True, False)
    assert (bookmark.name, bookmark.resource_version) == ("", "9")


@pytest.mark.parametrize(("body", "status"), [(line("ERROR", code=410), 410), (b"<html>\n", 502), (line("ADDED"), 502)])
async def test_error_event_or_invalid_line_ends_the_watch(body, status):
    with pytest.raises(WatchFailed) as raised:
        await read(body)
    assert raised.value.status == status
