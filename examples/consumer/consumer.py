"""A queue consumer that handles messages in order, and must therefore run as a singleton.

It sends its fencing token (`RAFTQ_TERM`) with each request. The queue rejects any token below the highest that it has
seen, so a consumer that was frozen cannot change anything once its successor has sent a request.
"""

import json
import os
import urllib.error
import urllib.request

queue, token = os.environ["QUEUE"], os.environ["RAFTQ_TERM"]


def call(path, **body):
    request = urllib.request.Request(f"{queue}/{path}", json.dumps({"token": int(token), **body}).encode())
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.load(response)


while True:
    try:
        message = call("next")["message"]
        print(f"handling {message}", flush=True)
        call("done", message=message)
    except urllib.error.HTTPError as error:
        if error.code == 409:
            raise SystemExit("another consumer has a higher fencing token") from None
        raise
