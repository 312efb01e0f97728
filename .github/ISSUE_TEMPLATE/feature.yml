name: Feature request
description: Suggest a new feature
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: What do you want to achieve?
      description: Describe your task rather than a solution, and explain how you do that task now.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: How should the feature work?
      description: If you have a command, a setting or an API call in mind, describe it here.
