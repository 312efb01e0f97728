name: Bug report
description: Report behaviour that differs from the documentation
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Please do not report security vulnerabilities here. Follow the instructions in SECURITY.md instead.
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
      description: |
        Give the commands, chart values or a short program that cause the problem. If the simulator reported a violated
        invariant, attach the replay file that it saved.
    validations:
      required: true
  - type: textarea
    id: report
    attributes:
      label: Diagnostic report
      description: |
        Attach the archive that `raftq report` writes. Review the archive first, because it contains names and addresses
        from your cluster. If a process crashed, also attach its log (`kubectl logs --previous POD`).
  - type: input
    id: version
    attributes:
      label: Versions
      description: Give your versions of raftq and Python, and of Kubernetes if you use it.
      placeholder: raftq 0.16.0 (1a2b3c4), Python 3.15, Kubernetes 1.33
    validations:
      required: true
