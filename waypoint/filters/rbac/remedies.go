package rbac

import (
	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// addRemedies completes the reading of the request a that set denies, so that its reason
// names a setting only if all policies allow the request with it. It also sets a.liftedBy.
func (a *requestAttributes) addRemedies(set *authz.PolicySet, d *authz.Decision) {
	a.liftedBy = 0 // a dry run may have set it
	x := a.exchange
	if x == nil || d.Allowed || d.Reading == nil {
		return
	}
	chain := authz.Chain{{Enforced: set}}
	if x.Callbacks != nil {
		for f := range x.LaterFilters() {
			if later, ok := f.(interface{ common() *commonRBACFilter }); ok {
				chain = append(chain, authz.Stage{Enforced: later.common().policiesFor(x).Enforced})
			}
		}
	} else if d.Action != authz.Allow {
		return // for an open request, the ALLOW policies that follow are not known
	}
	chain.AddRemedies(d.Reading, &a.authzRequest)

	// The setting lists Services, so it cannot help a request to a pod's address.
	hasService := istioname.ClusterHost(x.Record.FilterChain) != ""
	if d.Reading.Remedies&proxysetting.KeepSlashes != 0 && !hasService {
		d.Reading.Remedies &^= proxysetting.KeepSlashes
		return
	}
	a.liftedBy = d.Reading.Remedies
}
