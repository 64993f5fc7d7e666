package manifests

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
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
	case !mesh.Selects(info.MatchLabels, info.Labels):
		return d.Errorf("spec.selector.matchLabels", "does not match the labels in spec.template")
	case info.Replicas < 0:
		return d.Errorf("spec.replicas", "must not be negative")
	case info.Replicas > maxReplicas:
		r.warnf(d, "the demo runs only %d of its %d replicas", maxReplicas, info.Replicas)
	}
	status := decodePartialObject(d.UndecodedResource).Status
	for _, c := range status.Conditions {
		if d.Kind == "Pod" && c.Type == "Ready" && c.Status != "True" {
			r.warnf(d, "the demo sends requests to it although it is not ready")
		}
	}
	for i := range min(info.Replicas, maxReplicas) {
		p := &Pod{
			Namespace:         d.Namespace,
			Name:              d.Name,
			Labels:            info.Labels,
			WorkloadName:      d.Name,
			OwnedByDeployment: d.Kind != "Pod",
			source:            d,
			NamedPorts:        map[string]uint16{},
			ServiceAccount:    ServiceAccount{d.Namespace, info.ServiceAccount},
			UsesHBONE:         !info.HostNetwork, // Istio does not enroll pods on the host network
		}
		// Policies can match the address. One on the host's loopback would not
		// lead to the simulated pod.
		if ip, err := netip.ParseAddr(status.PodIP); err == nil && ip.IsGlobalUnicast() && ip != WaypointIP {
			p.IP = ip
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

// enrollPods adds the pods to the mesh, and assigns an address to each one that
// has none of its own.
func (r *meshReader) enrollPods() {
	slices.SortFunc(r.pods, func(a, b *Pod) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	taken := map[netip.Addr]bool{}
	for _, p := range r.pods {
		if taken[p.IP] {
			p.IP = netip.Addr{} // pods on the host network share an address
		}
		taken[p.IP] = true
	}
	for _, p := range r.pods {
		if !p.IP.IsValid() {
			p.IP = allocateIP(podCIDR, p.Namespace+"/"+p.Name, taken)
		}
		r.enrollPod(p)
	}
	r.mesh.Pods = r.pods
}

// enrollPod puts p in ambient mode unless it opts out, because manifests often
// leave the label to kubectl. It warns if a cluster would treat p differently.
func (r *meshReader) enrollPod(p *Pod) {
	inherited, defined := r.labelsByNamespace[p.Namespace]
	object := decodePartialObject(p.source.UndecodedResource)
	annotations := object.Spec.Template.Metadata.Annotations
	if !p.OwnedByDeployment {
		annotations = object.Metadata.Annotations
	}
	injected := p.UsesHBONE && mesh.Injects(p.Labels, annotations, inherited)
	p.UsesHBONE = p.UsesHBONE && cmp.Or(p.Labels[mesh.LabelDataplaneMode], inherited[mesh.LabelDataplaneMode]) != "none"
	switch {
	case p.source.file.BuiltIn, p.Labels["gateway.istio.io/managed"] != "":
	case injected:
		r.warnf(p.source, "in a cluster, it gets a sidecar, which the demo does not simulate")
	case !p.UsesHBONE:
		r.warnf(p.source, "in a cluster, its own requests bypass the waypoint because it is outside the mesh")
	case defined && !mesh.IsAmbient(p.Labels, inherited):
		r.warnings.add("Namespace "+p.Namespace, "in a cluster, its pods are outside the mesh unless you add the label %s: ambient, which the demo assumes",
			mesh.LabelDataplaneMode)
	}
}

// addClientPods creates a pod for each service account that has none, so that
// every account can send requests.
func (r *meshReader) addClientPods() {
	taken, has := map[netip.Addr]bool{}, map[ServiceAccount]bool{}
	for _, p := range r.mesh.Pods {
		taken[p.IP] = true
		has[p.ServiceAccount] = true
	}
	for _, a := range r.mesh.ServiceAccounts {
		if !has[a] {
			p := newClientPod(a, podCIDR, taken)
			p.Generated = r.generatedClients[a]
			r.mesh.Pods = append(r.mesh.Pods, p)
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
		Namespace:      a.Namespace,
		Name:           a.Name + "-client",
		IP:             allocateIP(addresses, a.String()+"-client", taken),
		ServiceAccount: a,
		WorkloadName:   a.Name,
		Labels:         map[string]string{"app": a.Name},
		UsesHBONE:      true,
	}
}
