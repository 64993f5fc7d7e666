// Command release builds all artifacts of a gowaypoint release in the dist
// directory of the checkout:
//
//	make release VERSION=0.1.0
//
// It writes these files:
//   - gowaypoint_0.1.0_linux_amd64.tar.gz has the static binary with man pages,
//     shell completions and licenses. There are similar archives for
//     linux_arm64, darwin_amd64 and darwin_arm64, and a .zip file for
//     windows_amd64.
//   - gowaypoint_0.1.0_amd64.deb is the package for Debian and Ubuntu. There is
//     also one for arm64.
//   - gowaypoint_0.1.0_image.tar is the container image for both architectures.
//     It works with docker, podman, kind, ctr and skopeo. See charts/image.
//   - waypoint-0.1.0.tgz is the Helm chart, as "helm package" packs it.
//   - gowaypoint_0.1.0_chart.tar is the chart as an OCI artifact, for "skopeo
//     copy oci-archive:...".
//   - gowaypoint_0.1.0.spdx.json is the software bill of materials for the
//     binaries, in SPDX 2.3 format.
//   - SHA256SUMS has the checksums, for "sha256sum -c".
//
// The command requires Go and git. Its output is reproducible for the same
// commit, version, Go release and CA bundle. All timestamps are
// SOURCE_DATE_EPOCH, which defaults to the commit time.
//
// The command is a separate module, so that its dependencies are not
// dependencies of the product. goreleaser could do part of the work, but it
// depends on 300 modules, including the clients of cloud providers and code
// hosts.
//
// The tests use each artifact as a user would.
package main
