name: Newest Istio

# Even a patch release of Istio can change what a policy means, so this runs on a
# schedule. It does not run on pull requests, where a new release would block
# unrelated changes.
on:
  schedule:
    - cron: "47 6 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  compare:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
      - name: Compare with the newest release of Istio
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make install-deps
          .ci/long newest-istio
