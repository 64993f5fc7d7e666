// Package lab runs a real Istio control plane and real waypoint pods on one
// machine, without containers and without a cluster, and walks them through
// the scenarios of lab_test.go.
//
//	sudo make lab        or        cd e2e && go test -tags lab ./lab/... -count=1 -v
//
// What is real: etcd, kube-apiserver, kube-controller-manager, istiod and
// istioctl, which build.sh provides; every manifest istioctl would install, but for workloads and
// webhooks; the Deployment that istiod makes of a Gateway; our binary, run from
// that Deployment.
//
// What stands in: package runner for kubelet, scheduler and container runtime,
// an /etc/hosts for DNS, the annotation that Istio's CNI would put on ambient
// pods, and package ztun for ztunnel, unless you name a real one, and for the
// gateway between networks.
//
// # Isolation
//
// [Main] runs the test binary a second time inside network, mount and process
// namespaces of its own, with a private /run that holds all state. So ports
// are fixed, several labs can run side by side, and when the first process
// ends for whatever reason the kernel takes away everything else: processes,
// interfaces, mounts and files. It needs root (CAP_SYS_ADMIN, CAP_NET_ADMIN),
// and no program of the machine but Go and those that every Debian has.
//
//	lab's network namespace                       10.244.0.1 = node
//	  etcd, kube-apiserver :6443, kube-controller-manager,
//	  istiod :15010 :15012, pod runner, ztun
//	  bridge mesh0 ── eth0 of pod 10.244.0.2 (helloworld)   :5000, ztun :15008
//	               ├─ eth0 of pod 10.244.0.3 (waypoint)     :15008 :15021 …
//	               └─ …
//
// # A real ztunnel
//
// There is no package of ztunnel. If you have built one, name it, and each
// ambient pod gets its own, in its network namespace and in dedicated mode, with
// the redirection that Istio's CNI sets up: applications and clients then know
// nothing of the mesh. It needs iptables (Debian: package iptables).
//
//	sudo GOWAYPOINT_LAB_ZTUNNEL=/path/to/ztunnel make lab
//
// # Programs that know nothing of the mesh
//
// With [Options.Captured] package ztun does the same for what pods send and get: it is taken into the mesh, and the names of services resolve. For pods
// outside of the mesh, the lab is kube-proxy. Tests of other modules use this, with images of their own: see [Main] and e2e/gatewayapi.
//
// # Variables
//
//	GOWAYPOINT_LAB_CACHE      where build.sh keeps the control plane (~/.cache/gowaypoint-lab)
//	GOWAYPOINT_LAB_NEWEST     not empty: build the newest Kubernetes, also where micromamba can install one
//	GOWAYPOINT_LAB_WAYPOINT   a static waypoint binary to be tried instead of cmd/waypoint
//	GOWAYPOINT_LAB_ZTUNNEL    a real ztunnel to be used instead of package ztun
//	GOWAYPOINT_LAB_ARTIFACTS  a folder that gets all logs
//
// The first run builds istiod and istioctl, and without micromamba Kubernetes
// too, which needs the Go module proxy and takes many minutes. Starting the
// control plane takes 10 seconds, all steps of [TestWaypoint] a few minutes.
package lab
