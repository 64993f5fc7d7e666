// Package memory tests that the proxy stays within its container's memory limit,
// whatever slow peers do, and that it still serves a light client.
//
// The tests with the build tag cgroup need cgroup v2, under which the kernel
// charges socket buffers to the container. run.sh runs them on the host if it
// can, and otherwise in QEMU. The tests with the tag gigabyte move too much data
// for emulation. They set GOMEMLIMIT, and add up the memory themselves.
package memory
