// Package runner is a minimal kubelet. It runs the pods of one node as plain
// processes, so that a Deployment created by a real control plane runs as
// intended on a machine without containers.
//
// For each pod, the runner creates a network namespace with a unique address
// and a root directory, populates the volumes, and expands the arguments and
// the environment. It starts each container's process in a chroot as the
// configured user, probes and restarts it, and reports the pod's status. When a
// pod is deleted, the runner sends SIGTERM, waits for the grace period, and
// sends SIGKILL. It also serves the logs, exec and port-forward endpoints of
// the kubelet's HTTPS API, which is all that istioctl and kubectl need to
// inspect a pod.
//
// An image is a table entry; see [Image]. Nothing is ever downloaded. An entry
// can make its pods start slowly, and a pod whose image has no entry goes into
// ImagePullBackOff.
//
// Unsupported features are rejected: a pod with a volume, field reference or
// probe that is not implemented stays Pending, and its status gives the reason.
// There are no cgroups, so resource limits are reported to the process
// (resourceFieldRef) but not enforced.
//
// The caller must be root and must run in dedicated network and mount
// namespaces, because the bridge, mounts and routes are created there. The only
// cleanup is the per-pod cleanup that [Runner.Run] performs.
package runner
