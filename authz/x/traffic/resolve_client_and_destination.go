package traffic

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// ResolveIdentity fills in a missing client identity from the Pod in set that
// has the client's address. It reports whether it did so.
func (e *LogEntry) ResolveIdentity(set *manifest.Set) bool {
	if set == nil || e.AttributesPresentInLog&Identity != 0 || e.AttributesPresentInLog&SourceIP == 0 {
		return false
	}
	principal := set.PrincipalOfPodWithIP(e.SourceIP)
	if principal != "" {
		e.AttributesPresentInLog, e.ClientIdentity, e.identityNotLogged = e.AttributesPresentInLog|Identity, principal, false
	}
	return principal != ""
}

// Destination returns the Service or ServiceEntry that was called. A call to a
// pod's own address belongs to the first Service that selects the pod. If set
// is nil, only the host names of Services are recognized.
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

// Target returns the object whose policies apply to e. This is normally the
// result of [LogEntry.Destination], but it is the workload if the metrics show
// that the call did not pass through its Service's waypoint.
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

// IdentityByAddressNote is the warning to show if [LogEntry.ResolveIdentity]
// supplied an identity.
const ClientIdentifiedByIPWarning = "clients were identified by the IP addresses of Pods in the input; a reused address " +
	"can result in the wrong identity"
