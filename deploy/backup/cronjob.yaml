# Saves a backup of the document every night, and keeps the newest ones. docs/optional/backup.md has the steps.
# This claim is deleted with its namespace, so copy the files to another place.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: raftq-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # A backup of a full document takes about 80 MiB. While it runs, the job needs room for KEEP + 2 files.
    requests: {storage: 1Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: raftq-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # Without a deadline, a pod that cannot start would block all later backups.
      activeDeadlineSeconds: 1800
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 65532 # remove this line on OpenShift
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: localhost/raftq:0.10.0
              env:
                # Number of backups to keep.
                - name: KEEP
                  value: "7"
                # Unlike the Service `raftq`, these addresses also work while your application is not Ready.
                - name: RAFTQ_SERVER
                  value: >-
                    http://raftq-0.raftq-headless:7480
                    http://raftq-1.raftq-headless:7480
                    http://raftq-2.raftq-headless:7480
                # The API token is needed only with the chart value `auth.reads`.
                - name: RAFTQ_TOKEN
                  valueFrom: {secretKeyRef: {name: raftq-auth, key: token, optional: true}}
              workingDir: /backups
              command:
                - sh
                - -euc
                - |
                  fail() { echo "$1; no backup was added or deleted" >&2; exit 1; }
                  newest_first() { ls -r | grep -x 'backup-[0-9T-]*Z\.raftq'; }
                  [ "$KEEP" -ge 1 ] || fail "KEEP must be at least 1"

                  # Each run has its own folder, because a job that you start by hand can overlap with another.
                  find . -maxdepth 1 -name '.unfinished-*' -mmin +60 -exec rm -r {} +
                  folder=$(mktemp -d .unfinished-XXXXXX)
                  trap 'rm -r "$folder"' EXIT
                  new=$folder/backup.raftq

                  # Save over a copy of the newest valid backup, which raftq refuses to replace with a worse one.
                  for file in $(newest_first); do
                    if raftq snapshot show "$file" > /dev/null; then
                      cp -v "$file" "$new"
                      break
                    elif [ $? -ne 1 ]; then # 1 means that the file is damaged
                      fail "$file cannot be read"
                    fi
                  done
                  result=$(raftq snapshot save "$new" --force --json) || fail "the backup failed"
                  echo "$result" | grep -q '"caught_up": *true' || fail "no leader has confirmed the backup"
                  raftq snapshot show "$new" || fail "the new backup cannot be verified"

                  mv -v "$new" "backup-$(date -u +%Y-%m-%dT%H%M%SZ).raftq"
                  sync .
                  for file in $(newest_first | sed "1,${KEEP}d"); do rm -v "$file"; done
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 512Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: raftq-backups}
