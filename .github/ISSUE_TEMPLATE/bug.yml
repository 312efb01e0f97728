name: Bug report
description: Something does not do what its documentation says
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Please report vulnerabilities as SECURITY.md describes, not here.
  - type: textarea
    id: what
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: reproduce
    attributes:
      label: Steps to reproduce
      description: Commands, chart values or a short program. For a simulator violation, its replay file.
    validations:
      required: true
  - type: textarea
    id: report
    attributes:
      label: Report
      description: |
        Attach the archive that `raftq report` writes, after you have read it: names and addresses are in it. If a process
        crashed, add its log (`kubectl logs --previous POD`).
  - type: input
    id: version
    attributes:
      label: Versions
      description: raftq, Python, and Kubernetes if it runs there
      placeholder: raftq 0.3.0 (1a2b3c4), Python 3.13, Kubernetes 1.33
    validations:
      required: true
