// Command image writes a container image for a static binary as a tarball,
// without using a container engine.
//
//	go run ./charts/image -binary bin/image/pilot-agent -tag registry.example/gowaypoint/waypoint:0.1.0 \
//		-out waypoint-image.tar
//
// Repeat -binary for each architecture to get an image index, from which a
// runtime selects the image for its machine. Only Docker's older image store
// ("Storage Driver: overlay2" in docker info) does not support indexes. It
// gives the image's name to the last image, and also stores each image as
// TAG-amd64 or TAG-arm64.
//
// The tarball is both an OCI image layout and a Docker archive, which share the
// same blobs. The OCI layout works with "skopeo copy oci-archive:...", "ctr
// images import" and, after unpacking, "crane push". The Docker archive works
// with "docker load", "kind load image-archive" and "minikube image load".
//
// The image matches the expectations of a waypoint pod, which sets arguments
// but no command. The entry point is /usr/local/bin/pilot-agent, the same file
// as /usr/local/bin/waypoint. The user is 1337:1337 and the working directory
// is /. The image contains the pod's volume mount points and has no shell.
//
// The output is reproducible for the same input and Go version. Entries are
// sorted, timestamps are SOURCE_DATE_EPOCH or 1970, and owners are numeric. The
// input consists of the binary and the build machine's CA bundle, or the bundle
// given by -ca.
//
// With -chart, the command writes the Helm chart instead, both as "helm
// package" packs it and as "helm push" would store it.
package main
