"""Programs that run in the raftq image, from a ConfigMap. They import only the standard library and aiohttp."""
