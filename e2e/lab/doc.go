// Package lab runs a real Istio control plane and real waypoint pods on one
// machine, without containers or a cluster, and runs the scenarios of
// suite_test.go against them.
//
//	sudo make lab
//
// The equivalent go command is:
//
//	cd e2e && go test -tags lab ./lab/... -count=1 -v
//
// These parts are real: etcd, kube-apiserver, kube-controller-manager, istiod
// and istioctl, which build.sh provides; every manifest that istioctl would
// install, except workloads and webhooks; the Deployment that istiod generates
// for a Gateway; and the gowaypoint binary, which is run from that Deployment.
//
// These parts are simulated: package runner replaces the kubelet, the scheduler
// and the container runtime. An /etc/hosts file replaces DNS. The lab adds the
// annotation that Istio's CNI would put on ambient pods. Package ztun replaces
// ztunnel, unless you provide a real one.
//
// # Isolation
//
// [Main] runs the test binary a second time in new network, mount and PID
// namespaces, with a private /run that holds all state. The lab can therefore
// use fixed ports, and several labs can run concurrently. When the first
// process exits for any reason, the kernel removes all other processes,
// interfaces, mounts and files. The lab needs root (CAP_SYS_ADMIN and
// CAP_NET_ADMIN), Go, pip to download Envoy, and otherwise only programs that
// every Debian system has.
//
//	lab's network namespace                     10.244.0.1 = node
//	  etcd, kube-apiserver :6443, kube-controller-manager,
//	  istiod :15010 :15012, pod runner, ztun
//	  bridge mesh0 ── eth0 of pod 10.244.0.2 (helloworld)  :5000, ztun :15008
//	               ├─ eth0 of pod 10.244.0.3 (waypoint)    :15008 :15021 …
//	               └─ …
//
// # Using a real ztunnel
//
// There is no prebuilt package of ztunnel. If you have built it, set
// GOWAYPOINT_LAB_ZTUNNEL to its path. Each ambient pod then runs a ztunnel in
// dedicated mode in its network namespace, with the redirection that Istio's
// CNI sets up, so applications and clients are unaware of the mesh. This needs
// iptables (Debian package iptables).
//
//	sudo GOWAYPOINT_LAB_ZTUNNEL=/path/to/ztunnel make lab
//
// # Using an Istio release
//
// With GOWAYPOINT_LAB_ISTIO=1.31, the lab builds that release's istiod, installs
// it with a revision in the namespace mesh-system, and runs the core steps.
//
// # Running mesh-unaware programs
//
// With [Options.CaptureTraffic], package ztun likewise redirects the inbound
// and outbound traffic of ambient pods into the mesh, and service names resolve
// through DNS. For pods outside the mesh, the lab acts as kube-proxy. Tests in
// other modules use this mode with custom images; see [Main] and
// e2e/gatewayapi.
//
// # Two clusters
//
// [StartMesh] runs two labs as one mesh, with east-west gateways, load balancers
// and sidecar injection. Package multicluster has the tests.
//
// # Environment variables
//
//	GOWAYPOINT_LAB_CACHE      directory in which build.sh caches the control plane (~/.cache/gowaypoint-lab)
//	GOWAYPOINT_LAB_NEWEST     if not empty, build the newest Kubernetes even if micromamba can install one
//	GOWAYPOINT_LAB_ISTIO      Istio release to install instead of the version in go.mod
//	GOWAYPOINT_LAB_ALL_STATES if not empty, also run the steps that are too slow for CI
//	GOWAYPOINT_LAB_WAYPOINT   static waypoint binary to test instead of cmd/waypoint
//	GOWAYPOINT_LAB_ZTUNNEL    real ztunnel binary to use instead of package ztun
//	GOWAYPOINT_LAB_ARTIFACTS  directory to which all logs are copied
//
// The first run builds istiod and istioctl, and also Kubernetes if micromamba
// is not available. That build needs the Go module proxy and takes many
// minutes. Starting the control plane takes 10 seconds, and all steps of
// [TestWaypoint] take a few minutes.
package lab
