from tests.support.api.fixtures import (  # noqa: F401
    any_aiohttp,
    api,
    application,
    exchange,
    http,
    leader_services,
    operations,
    raftq,
    untested_aiohttp,
)
from tests.support.api.schemas import problems_match_their_schema  # noqa: F401
