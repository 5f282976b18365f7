name: Change

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      stages:
        description: An option of tests/run
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: change-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/cache@v5
        with:
          path: target/container/pontoon/previous
          key: releases${{ inputs.stages }}-${{ hashFiles('tests/previous') }}
      - run: .ci/container .ci/run "$STAGES"
        env:
          STAGES: ${{ inputs.stages || '--ci' }}
