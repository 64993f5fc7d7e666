package traffic

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// FillClientIdentityFromPodIP fills in a missing client identity from the Pod
// in set that has the client's address. It reports whether it did so.
func (e *LogEntry) FillClientIdentityFromPodIP(set *manifest.Set) bool {
	if set == nil || e.AttributesPresentInLog&Identity != 0 || e.AttributesPresentInLog&SourceIP == 0 {
		return false
	}
	principal := set.PrincipalOfPodWithIP(e.SourceIP)
	if principal != "" {
		e.AttributesPresentInLog, e.ClientIdentity, e.identityNotLogged = e.AttributesPresentInLog|Identity,
			principal, false
	}
	return principal != ""
}

// Destination returns the Service or ServiceEntry that the logged request was
// sent to, and reports whether one was found. For a request sent directly to a
// pod's IP address, it returns the first Service in set that selects the pod.
// If set is nil, Destination can only derive a Service from the logged host
// name.
func (e *LogEntry) Destination(set *manifest.Set) (istio.Object, bool) {
	o, isService := e.ServiceObject()
	if set == nil || isService && set.Service(o) != nil {
		return o, isService
	}
	if serviceEntry, ok := set.ServiceEntryFor(e.ServiceHost, e.destinationNamespace); ok {
		return serviceEntry, true
	}
	if e.ServiceHost == "" && e.destinationWorkload.Name != "" {
		isCalled := func(w *istio.Workload) bool { return w.Name == e.destinationWorkload.Name }
		for _, s := range set.Mesh.Services {
			if s.Namespace == e.destinationWorkload.Namespace && len(s.Selector) > 0 &&
				slices.ContainsFunc(set.WorkloadsWithLabels(s.Namespace, s.Selector), isCalled) {
				return s.Object, true
			}
		}
	}
	return o, isService
}

// Target returns the Kubernetes object whose policies apply to the logged
// request e. That is normally the Service from [LogEntry.Destination]. If e is
// based on metrics that show that the request bypassed the Service's waypoint,
// Target returns the destination workload instead.
func (e *LogEntry) Target(set *manifest.Set) (istio.Object, bool) {
	o, ok := e.Destination(set)
	if e.destinationWorkload.Name == "" {
		return o, ok
	}
	if s := set.Service(o); e.ServiceHost == "" ||
		s != nil && s.Waypoint != nil && !e.HasClientIdentity(set.WaypointPrincipal(*s.Waypoint)) {
		return e.destinationWorkload, true
	}
	return o, ok
}

// HasClientIdentity reports whether the client has the given identity.
func (e *LogEntry) HasClientIdentity(principal string) bool {
	return e.AttributesPresentInLog&Identity != 0 && strings.TrimPrefix(e.ClientIdentity, "spiffe://") == principal
}

// effectiveRequestCount returns the number of requests that e represents.
func (e *LogEntry) effectiveRequestCount() int { return max(e.RequestCount, 1) }

// ClientIdentifiedByIPWarning is the warning to show if
// [LogEntry.FillClientIdentityFromPodIP] supplied an identity.
const ClientIdentifiedByIPWarning = "clients were identified by the IP addresses of Pods in the input; a " +
	"reused address " +
	"can result in the wrong identity"
