name: test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/make.yml
    with:
      command: .ci/run
