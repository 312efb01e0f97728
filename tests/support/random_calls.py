"""Random functions for `State`, which can also run on a plain `dict`."""

PREFIXES = ["", "a/", "b/", "a/1"]


class Refused(Exception):
    pass


def random_key(rng):
    return f"{rng.choice('ab')}/{rng.randrange(4)}"


def random_steps(rng):
    choices = {
        "get": lambda: (random_key(rng),),
        "put": lambda: (random_key(rng), rng.randrange(10**6)),
        "delete": lambda: (random_key(rng),),
        "keys": lambda: (rng.choice(PREFIXES), rng.choice([None, 0, 1, 1, 2, 3])),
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
            case "keys", prefix, limit:
                seen.append(list((await data.keys(prefix, limit=limit)).items()))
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
            case "keys", prefix, limit:
                seen.append([item for item in changed.items() if item[0].startswith(prefix)][:limit])
            case _:
                return seen, model
    return seen, changed
