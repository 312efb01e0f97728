"""A bot that fetches messages by long polling, as with Telegram's getUpdates.

It must run as a singleton, because the service responds with status 409 if two instances poll at the same time.
"""

import json
import os
import urllib.request

api, offset = os.environ["API"], 0

while True:
    with urllib.request.urlopen(f"{api}/getUpdates?offset={offset}&timeout=5", timeout=30) as response:
        for update in json.load(response)["result"]:
            print(f"answering {update['text']}", flush=True)
            offset = update["update_id"] + 1
