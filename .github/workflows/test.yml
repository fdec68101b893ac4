name: test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.15"]
    uses: ./.github/workflows/make.yml
    with:
      python: ${{ matrix.python }}
      command: .ci/run
