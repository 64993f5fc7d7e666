name: Vulnerabilities

# An advisory can appear at any time, so this runs on a schedule. It does not run
# on pull requests, where a new advisory would block unrelated changes.
on:
  schedule:
    - cron: "23 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  govulncheck:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container:
      image: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
      - name: Run govulncheck
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make vulncheck
