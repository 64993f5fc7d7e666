package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A nameIndex holds the Pod addresses, ServiceEntry hosts and CronJobs from the
// manifests, which are needed to identify the clients and destinations of
// observed traffic.
type nameIndex struct {
	podsByIP      map[netip.Addr]*parsedWorkload // nil value for an ambiguous address
	podIPs        map[istio.Object][]netip.Addr  // by workload
	entriesByHost map[string][]istio.Object
	cronJobs      []CronJob
}

func newNameIndex() nameIndex {
	return nameIndex{
		podsByIP:      map[netip.Addr]*parsedWorkload{},
		podIPs:        map[istio.Object][]netip.Addr{},
		entriesByHost: map[string][]istio.Object{},
	}
}

// A CronJob describes a Kubernetes CronJob, a client that sends requests only
// on a schedule.
type CronJob struct {
	Namespace, Name, ServiceAccount string
	// Schedule is in cron syntax, as written.
	Schedule string
}

// addPodOrCronJob records the addresses of a Pod or the schedule of a CronJob.
func (ni *nameIndex) addPodOrCronJob(o *kubeObject, w parsedWorkload) {
	if o.Kind == "CronJob" {
		if suspend := o.Spec.memberValue("suspend"); suspend == nil || !strings.EqualFold(suspend.scalarText, "true") {
			ni.cronJobs = append(ni.cronJobs,
				CronJob{w.Namespace, w.Name, w.ServiceAccount, o.Spec.stringField("schedule")})
		}
	}
	if o.Kind == "Pod" {
		ni.addPod(o.root, w)
	}
}

// addPod records the addresses of pod, which belongs to w.
func (ni *nameIndex) addPod(pod *documentNode, w parsedWorkload) {
	// A pod on the host network shares its address, and a finished pod's
	// address may have been reused.
	status := pod.memberValue("status")
	phase := status.stringField("phase")
	if w.Name == "" || w.template.HostNetwork || phase == "Succeeded" || phase == "Failed" {
		return
	}
	addresses := []string{status.stringField("podIP")}
	for _, item := range status.memberValue("podIPs").elements() {
		addresses = append(addresses, item.stringField("ip"))
	}
	workload := workloadObject(w.Namespace, w.Name)
	for _, text := range addresses {
		ip, err := netip.ParseAddr(text)
		if err != nil {
			continue // The pod has no address yet.
		}
		ni.podIPs[workload] = append(ni.podIPs[workload], ip)
		if other, ok := ni.podsByIP[ip]; !ok {
			ni.podsByIP[ip] = &w
		} else if other != nil && (other.Namespace != w.Namespace || other.ServiceAccount != w.ServiceAccount) {
			ni.podsByIP[ip] = nil
		}
	}
}

func (ni *nameIndex) addServiceEntryHosts(serviceEntry istio.Object, hosts []string) {
	for _, host := range hosts {
		if host = strings.ToLower(host); !slices.Contains(ni.entriesByHost[host], serviceEntry) {
			ni.entriesByHost[host] = append(ni.entriesByHost[host], serviceEntry)
		}
	}
}

// Principal returns the identity of a service account in the format used in
// policies.
func (s *Set) Principal(namespace, serviceAccount string) string {
	domain := s.TrustDomains()[0]
	return istioname.Principal{TrustDomain: domain, Namespace: namespace, ServiceAccount: serviceAccount}.String()
}

// WaypointPrincipal returns the identity of a waypoint in the format used in
// policies.
func (s *Set) WaypointPrincipal(waypoint istio.Object) string {
	account := waypoint.Name
	if g := s.GatewayByName(waypoint.Namespace, waypoint.Name); g != nil {
		account = cmp.Or(g.ServiceAccount, account)
	}
	return s.Principal(waypoint.Namespace, account)
}

// PrincipalOfPodWithIP returns the identity of the Pod with the given address.
// It returns "" if the input has no such Pod, has several, or shows that it is
// not in the mesh.
func (s *Set) PrincipalOfPodWithIP(address netip.Addr) string {
	w := s.resources.trafficPeers.podsByIP[address.Unmap()]
	if w == nil || s.resources.dataplaneMode(w) == istio.NotInMesh {
		return ""
	}
	return s.Principal(w.Namespace, w.ServiceAccount)
}

// PodIPs returns the addresses of the Pods of w that are in the input. The
// result may repeat an address, and must not be modified.
func (s *Set) PodIPs(w *istio.Workload) []netip.Addr {
	return s.resources.trafficPeers.podIPs[workloadObject(w.Namespace, w.Name)]
}

// ServiceEntryFor returns the ServiceEntry that declares host. If several do,
// the one in the given namespace is preferred. It returns false if there is
// none or if the choice is ambiguous.
func (s *Set) ServiceEntryFor(host, namespace string) (istio.Object, bool) {
	all := s.resources.trafficPeers.entriesByHost[host]
	if len(all) > 1 {
		all = slices.DeleteFunc(slices.Clone(all), func(o istio.Object) bool { return o.Namespace != namespace })
	}
	if len(all) != 1 {
		return istio.Object{}, false
	}
	return all[0], true
}

// CronJobs returns the CronJobs of the input that are not suspended.
func (s *Set) CronJobs() []CronJob { return s.resources.trafficPeers.cronJobs }
