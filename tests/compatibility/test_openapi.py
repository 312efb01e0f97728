"""The HTTP API keeps what the latest release's document in `openapi/` promises. This check needs no Git history.

Each release has passed this test, so its document includes the promises of all earlier ones.
"""

import json

from tests.support.agents.patient_cluster import PatientCluster
from tests.support.releases.documented_api import documented
from tests.support.releases.records import RECORDS
from tests.support.releases.released_main import RELEASED


async def test_all_recorded_requests_and_fields_are_left(tmp_path):
    record = RECORDS / "openapi" / f"{RELEASED[-1]}.json"
    assert list(record.parent.iterdir()) == [record], "replace the record with the latest release's /v1/openapi.json"
    async with PatientCluster(tmp_path, 1) as cluster:
        await cluster.all_ready()
        current = set(documented(json.loads((await cluster.agents[0].get("/v1/openapi.json")).body)))
    assert set(documented(json.loads(record.read_text()))) - current == set()
