package manifests

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// maxReplicas limits the pods per workload, because each one is a server with a
// certificate.
const maxReplicas = 100

// readPods reads a Pod, or a controller such as a Deployment.
func (r *meshReader) readPods(d *manifestDocument) error {
	info, err := d.DecodePods()
	switch {
	case err != nil:
		return err
	case !matchesSelector(info.MatchLabels, info.Labels):
		return d.Errorf("spec.selector.matchLabels", "does not match the labels in spec.template")
	case info.Replicas < 0:
		return d.Errorf("spec.replicas", "must not be negative")
	case info.Replicas > maxReplicas:
		r.warnf(d, "the demo runs only %d of its %d replicas", maxReplicas, info.Replicas)
	}
	for i := range min(info.Replicas, maxReplicas) {
		p := &Pod{
			Namespace: d.Namespace, Name: d.Name, Labels: info.Labels, WorkloadName: d.Name,
			OwnedByDeployment: d.Kind != "Pod",
			NamedPorts:        map[string]uint16{}, ServiceAccount: ServiceAccount{d.Namespace, info.ServiceAccount},
			UsesHBONE: !info.HostNetwork, // Istio does not enroll pods on the host network
		}
		if p.OwnedByDeployment {
			p.Name = fmt.Sprintf("%s-%d", d.Name, i)
		}
		for _, port := range info.Ports {
			if port.Protocol != "" && port.Protocol != "TCP" {
				continue // non-TCP traffic bypasses waypoints
			}
			p.ContainerPorts = append(p.ContainerPorts, port.Port)
			if port.Name != "" {
				p.NamedPorts[port.Name] = port.Port
			}
		}
		r.pods = append(r.pods, p)
	}
	return nil
}

const dataplaneModeLabel = "istio.io/dataplane-mode"

// assignPodIPs assigns an IP address to each pod and adds the pods to the mesh.
// A pod uses HBONE unless its data plane mode label, or that of its namespace,
// is "none".
func (r *meshReader) assignPodIPs() {
	slices.SortFunc(r.pods, func(a, b *Pod) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	taken := map[netip.Addr]bool{}
	for _, p := range r.pods {
		p.IP = allocateIP(podCIDR, p.Namespace+"/"+p.Name, taken)
		p.UsesHBONE = p.UsesHBONE &&
			cmp.Or(p.Labels[dataplaneModeLabel], r.labelsByNamespace[p.Namespace][dataplaneModeLabel]) != "none"
	}
	r.mesh.Pods = r.pods
}

// addClientPods creates a pod for each service account that has none, so that
// every account can send requests.
func (r *meshReader) addClientPods() {
	taken, has := map[netip.Addr]bool{}, map[ServiceAccount]bool{}
	for _, p := range r.mesh.Pods {
		taken[p.IP], has[p.ServiceAccount] = true, true
	}
	for _, a := range r.mesh.ServiceAccounts {
		if !has[a] {
			r.mesh.Pods = append(r.mesh.Pods, newClientPod(a, podCIDR, taken))
		}
	}
}

// NewClient returns a client pod for a service account that the manifests do
// not define. The control plane does not know the pod, so only its identity
// appears in telemetry.
func NewClient(a ServiceAccount) *Pod {
	return newClientPod(a, extraClientPodCIDR, map[netip.Addr]bool{})
}

func newClientPod(a ServiceAccount, addresses netip.Prefix, taken map[netip.Addr]bool) *Pod {
	return &Pod{
		Namespace: a.Namespace, Name: a.Name + "-client", IP: allocateIP(addresses, a.String()+"-client", taken),
		ServiceAccount: a, WorkloadName: a.Name,
		Labels: map[string]string{"app": a.Name}, UsesHBONE: true,
	}
}
