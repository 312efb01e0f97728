#!/bin/sh
# An exec hook that runs worker.py in the background on the leader: raftq agent --application-exec "sh hook.sh" …
#
# For the role `leader`, exit code 0 tells the agent that the worker is running. For the role `follower`, it tells the
# agent that the worker has stopped, so this script waits until the worker has exited. If that takes too long, the agent
# kills the script and calls it again.
pid_file=${PID_FILE:-/tmp/worker.pid}

if [ "$RAFTQ_ROLE" = leader ]; then
    nohup python3 "$(dirname "$0")/../singleton/worker.py" > "$pid_file.log" 2>&1 &
    echo $! > "$pid_file"
elif [ -f "$pid_file" ]; then
    worker=$(cat "$pid_file")
    kill "$worker" 2> /dev/null
    while kill -0 "$worker" 2> /dev/null; do sleep 0.1; done
    rm "$pid_file"
fi
