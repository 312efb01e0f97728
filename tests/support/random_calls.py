"""Random functions for `State`, which can also run on a plain `dict`."""

from raftq_k8s.client.state_accesses import Accesses
from raftq_k8s.state.listings import Listing

PREFIXES = ["", "a/", "b/", "a/1"]


class Refused(Exception):
    pass


def random_key(rng):
    return f"{rng.choice('ab')}/{rng.randrange(4)}"


def random_name(rng):
    """Return a name that often starts with another. Some letters are special in a URL, or sort otherwise in UTF-16."""
    return "".join(rng.choices("\0 +%&#aZé\uff5e😀", k=rng.randrange(5)))


def random_order(rng):
    """Return the `order` and the `after` of a listing."""
    order = rng.choice([None, None, "name", "-name"])
    return order, order and rng.choice([None, None, random_key(rng), rng.choice(PREFIXES)])


def listed(model, prefix="", limit=None, order=None, after=None):
    """Return the items of a listing of a dictionary. This shares no code with the product."""
    after = after or None
    keys = [key for key in model if key.startswith(prefix)]
    if order is not None:
        keys = sorted({*keys, after} - {None}, key=str.encode, reverse=order == "-name")
        keys = keys if after is None else keys[keys.index(after) + 1 :]
    return [(key, model[key]) for key in keys[:limit]]


def random_steps(rng):
    choices = {
        "get": lambda: (random_key(rng),),
        "put": lambda: (random_key(rng), rng.randrange(10**6)),
        "delete": lambda: (random_key(rng),),
        "keys": lambda: (rng.choice(PREFIXES), rng.choice([None, 0, 1, 1, 2, 3]), *random_order(rng)),
        "raise": tuple,
    }
    names = rng.choices(list(choices), weights=[6, 9, 6, 8, 1], k=rng.randint(1, 6))
    return [(name, *choices[name]()) for name in names]


async def on_data(data, steps):
    seen = []
    for step in steps:
        match step:
            case "get", key:
                seen.append(await data.get(key))
            case "put", key, value:
                data.put(key, value)
            case "delete", key:
                data.delete(key)
            case "keys", prefix, limit, order, after:
                seen.append(list((await data.keys(prefix, limit=limit, order=order, after=after)).items()))
            case _:
                raise Refused(*seen)
    return seen


def on_dict(model, steps):
    """Return what the steps see, and the resulting dictionary."""
    seen = []
    changed = model.copy()
    for step in steps:
        match step:
            case "get", key:
                seen.append(changed.get(key))
            case "put", key, value:
                changed[key] = value
            case "delete", key:
                changed.pop(key, None)
            case "keys", *listing:
                seen.append(listed(changed, *listing))
            case _:
                return seen, model
    return seen, changed


def unprotect_full_pages(monkeypatch):
    """Break `State`, so that it confirms a full page by name only through its keys, as it does for the oldest keys."""
    record_listing = Accesses.record_listing

    def record_as_oldest(accesses, listing, stored):
        is_full = len(stored.keys.keys() - accesses.deleted) >= listing.limit
        record_listing(accesses, Listing(listing.prefix, listing.limit) if is_full else listing, stored)

    monkeypatch.setattr(Accesses, "record_listing", record_as_oldest)
