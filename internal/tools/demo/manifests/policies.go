package manifests

import (
	"fmt"
	"net/netip"
	"slices"

	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// readPolicies loads the AuthorizationPolicies and RequestAuthentications from
// sources, using the same parser as "waypoint authz".
//
// It returns an error if sources also has a MeshConfig setting that would
// affect those policies, such as a non-default path normalization. The demo
// does not apply such settings.
func (r *meshReader) readPolicies(sources []manifest.SourceFile) error {
	only := []string{"AuthorizationPolicy", "RequestAuthentication", "IstioOperator", "ConfigMap"}
	set, err := manifest.Read(sources, manifest.Options{OnlyKinds: only, Namespace: r.namespace})
	if err != nil {
		return err
	}
	r.policyManifests = set
	r.mesh.Policies = set.IstioPolicies()
	r.mesh.RequestAuthentications = set.IstioAuthentications()

	config := set.MeshConfig
	var setting string
	switch {
	case len(r.mesh.Policies) == 0:
	case !slices.Contains([]string{"BASE", "DEFAULT"}, set.PathNormalization()):
		setting = "pathNormalization"
	case !slices.Contains([]string{"", TrustDomain}, config.GetTrustDomain()) ||
		len(config.GetTrustDomainAliases()) > 0:
		setting = "trustDomain"
	case !slices.Contains([]string{"", rootNamespace}, config.GetRootNamespace()):
		setting = "rootNamespace"
	}
	if setting != "" {
		return fmt.Errorf("meshConfig.%s: the demo only simulates the default, and this setting can change which requests are allowed", setting)
	}
	return nil
}

const notTargetedMessage = "it does not target the waypoint or a Service that uses it"

// checkPolicies validates the policies, and warns about those that neither the
// waypoint nor ztunnel enforces as written.
func (r *meshReader) checkPolicies() []error {
	waypoint := r.mesh.Target(r.mesh.Services...)
	var errs []error
	for _, p := range r.mesh.Policies {
		if err := r.checkPolicy(p, *waypoint); err != nil {
			errs = append(errs, err)
		}
	}
	for _, a := range r.mesh.RequestAuthentications {
		name := "RequestAuthentication " + a.Namespace + "/" + a.Name
		if len(manifest.TargetRefsInNamespace(a.Namespace, a.Spec)) == 0 {
			r.warnings.add(name, "not enforced because it has no targetRefs, and ztunnel does not verify tokens")
		} else if !waypoint.IsSelectedBy(a.Namespace, a.Spec) {
			r.warnings.add(name, "not enforced because %s", notTargetedMessage)
		}
	}
	return errs
}

func (r *meshReader) checkPolicy(p istio.Policy, waypoint istio.Target) error {
	name := "AuthorizationPolicy " + p.Namespace + "/" + p.Name
	if err := p.Validate(istio.Newest); err != nil {
		return r.policyManifests.LocateErrors(err)
	}
	targets, unenforced := []istio.Target{waypoint}, notTargetedMessage
	if len(manifest.TargetRefs(&p)) == 0 {
		targets = nil
		unenforced = "it selects no pod in the mesh"
		for _, pod := range r.mesh.Pods {
			t := ztunnelPolicyTargetForPod(pod)
			if pod.UsesHBONE &&
				(p.Namespace == pod.Namespace || p.Namespace == rootNamespace) &&
				t.Workload.IsSelectedBy(p.Spec.GetSelector()) {
				targets = []istio.Target{t}
				break
			}
		}
	}
	if len(targets) == 0 {
		r.warnings.add(name, "not enforced because %s", unenforced)
		return nil
	}
	rules, err := istio.Compile([]istio.Policy{p}, targets[0])
	if err != nil {
		return r.policyManifests.LocateErrors(err)
	}
	if p.Spec.GetAction() == securityv1.AuthorizationPolicy_CUSTOM && len(rules.Custom) > 0 {
		return fmt.Errorf("%s: %s: the demo cannot call the external authorization provider %q, which decides whether requests are allowed",
			r.policyManifests.Policy(p.Namespace, p.Name).FieldLocation("spec.action"), name,
			p.Spec.GetProvider().GetName())
	}
	for _, s := range rules.Skipped {
		if s.Why == "targets other resources" {
			r.warnings.add(name, "not enforced because %s", unenforced)
		} else {
			r.warnings.add(name, "%s", s.Why)
		}
	}
	for _, n := range rules.Notes {
		r.warnings.add(name, "%s", n.Text)
	}
	return nil
}

// ztunnelPolicyTargetForPod returns the istio.Target that selects the policies
// that ztunnel enforces for pod.
func ztunnelPolicyTargetForPod(pod *Pod) istio.Target {
	return istio.Target{
		TCP: true,
		Workload: &istio.Workload{
			Namespace:      pod.Namespace,
			Name:           pod.Name,
			Labels:         pod.Labels,
			ServiceAccount: pod.ServiceAccount.Name,
			Mode:           istio.Ambient,
		},
	}
}

// compileZtunnelPolicies sets the L4 rules of each pod in the mesh. It warns
// about Services whose pods deny the waypoint, which is the most common mistake
// when a waypoint is added.
func (r *meshReader) compileZtunnelPolicies() error {
	for _, pod := range r.mesh.Pods {
		if !pod.UsesHBONE {
			continue
		}
		rules, err := istio.Compile(r.mesh.Policies, ztunnelPolicyTargetForPod(pod))
		if err != nil {
			return r.policyManifests.LocateErrors(err)
		}
		if pod.ztunnelAuthzChain, err = rules.Chain(); err != nil {
			return err
		}
	}
	waypoint := ServiceAccount(r.mesh.Waypoint)
	for _, s := range r.mesh.Services {
		for _, pod := range r.mesh.Endpoints(s) {
			for _, port := range s.Ports {
				if !pod.AllowsConnection(waypoint.Principal(), WaypointIP, port.TargetPort(pod)) {
					s.DeniesWaypoint = true
					r.warnings.add("Service "+s.Namespace+"/"+s.Name,
						"requests fail with 503 because ztunnel denies the waypoint's connections to its pods. "+
							"Policies without targetRefs see the waypoint's identity, not the client's, and must allow the principal %s/ns/%s/sa/%s",
						TrustDomain,
						waypoint.Namespace, waypoint.Name)
				}
			}
		}
	}
	return nil
}

// AllowsConnection reports whether ztunnel accepts a connection to port of the
// pod from a peer with the given SPIFFE ID and address.
func (p *Pod) AllowsConnection(principal string, source netip.Addr, port uint16) bool {
	q := query.Query{
		IsTCPConnection: true,
		ClientIdentity:  principal,
		SourceIP:        source,
		RemoteIP:        source,
		DestinationIP:   p.IP,
		Port:            port,
	}
	request, err := q.ToAuthzRequest(pathnorm.Base)
	return err == nil && !slices.ContainsFunc(p.ztunnelAuthzChain, func(s authz.Stage) bool {
		return s.Enforced != nil && !s.Enforced.Decide(request).Allowed
	})
}
