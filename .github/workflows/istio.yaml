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
  # Istio supports its newest minor release and the previous one.
  release:
    name: ${{ matrix.istio }} minor release
    strategy:
      fail-fast: false
      matrix:
        istio: [newest, previous]
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
      - name: Compare with the newest patch
        env:
          ISTIO: ${{ matrix.istio }}
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make install-deps
          make newest-istio

  # A failure here affects no user yet, so it must not hide that of a release.
  master:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: golang:1.27-bookworm
    steps:
      - uses: actions/checkout@v5
      - name: Compare with Istio's development branch
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make install-deps
          for repository in istio api client-go; do
            git clone --depth 1 "https://github.com/istio/$repository" "/tmp/$repository"
          done
          make newest-istio ISTIO=/tmp/istio ISTIO_API=/tmp/api ISTIO_CLIENT_GO=/tmp/client-go
