package policydiff

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file says which policies depend on a changed setting.

// A policyTest reports whether a policy has some property.
type policyTest = func(*istio.Policy) bool

func anyPolicy(*istio.Policy) bool { return true }
func noPolicy(*istio.Policy) bool  { return false }

const trustDomainField = "meshConfig.trustDomain"

// settingDependencies lists the settings on which the effect of some policies depends. The
// first row whose fields match applies.
var settingDependencies = []struct {
	reason string
	fields []string // patterns, in which "*" matches any text
	// inInstallation and inOwner select the dependent policies for a setting of Istio's
	// installation, and for one of a Gateway, Service or workload. Nil selects none.
	inInstallation, inOwner selectPolicies
}{
	{
		reason: "a provider's timeout and its headers for the client do not affect its decision",
		fields: []string{
			anyProvider + "envoyExtAuthzHttp.timeout*", anyProvider + "envoyExtAuthzGrpc.timeout*",
			anyProvider + "envoyExtAuthzHttp.headersToDownstream*",
		},
	},
	{
		reason:         "the provider decides for its CUSTOM policies",
		fields:         []string{anyProvider + "envoyExtAuthz*.*"},
		inInstallation: usersOfProvider,
		inOwner:        usersOfProvider,
	},
	{
		reason:         "it decides which address of x-forwarded-for is the client's",
		fields:         []string{"*gatewayTopology.numTrustedProxies*"},
		inInstallation: policiesThat(testsAny(dnf.RemoteIP)),
		inOwner:        atOrBehindOwner(testsAny(dnf.RemoteIP)),
	},
	{
		reason:         "it decides which address a connection comes from",
		fields:         []string{"*gatewayTopology.proxyProtocol*", "*externalTrafficPolicy"},
		inInstallation: policiesThat(testsAny(dnf.RemoteIP, dnf.SourceIP)),
		inOwner:        atOrBehindOwner(testsAny(dnf.RemoteIP, dnf.SourceIP)),
	},
	{
		reason:         "it decides whether a client can write x-forwarded-client-cert",
		fields:         []string{"*gatewayTopology.forwardClientCertDetails"},
		inInstallation: policiesThat(testsClientCertificate),
		inOwner:        policiesThat(testsClientCertificate),
	},
	{
		reason:         "it decides who has an identity",
		fields:         []string{"meshConfig.enableAutoMtls*", "meshConfig.caCertificates*", "meshConfig.ca.*"},
		inInstallation: policiesThat(testsAny(dnf.Source)),
	},
	{
		reason:         "istiod reads only the policies of the selected namespaces",
		fields:         []string{"meshConfig.discoverySelectors*"},
		inInstallation: func(e *resourceEdits, _ *changedSetting) policyTest { return e.leavesOrEntersDiscovery },
	},
	{
		reason:         "every client's identity changes with the trust domain",
		fields:         []string{trustDomainField},
		inInstallation: namingChangedTrustDomain,
	},
	{
		reason:         "a principal matches in each alias of the trust domain",
		fields:         []string{"meshConfig.trustDomainAliases"},
		inInstallation: unlessChangesFound(namingChangedTrustDomain),
	},
	{
		reason: "it decides which path the policies see",
		fields: []string{
			"meshConfig.pathNormalization.normalization",
			"*.connectionSettings.httpMergeSlashes", "*.connectionSettings.httpPathWithEscapedSlashesAction",
		},
		inInstallation: unlessChangesFound(testingChangedPaths),
		inOwner:        atOwnerIf(always, testsPathValues),
	},
	{
		reason:         "the policies of the root namespace apply to the whole mesh",
		fields:         []string{"meshConfig.rootNamespace"},
		inInstallation: unlessChangesFound(inEitherRootNamespace),
	},
	{
		reason:  "other controllers than istiod enforce no AuthorizationPolicy",
		fields:  []string{"gatewayClassName"},
		inOwner: atOwnerIf(changesController, anyPolicy),
	},
	{
		reason:  "the server starts to serve the requests that it redirected to HTTPS",
		fields:  []string{"*.tls.httpsRedirect"},
		inOwner: atOwnerIf(stopsRedirecting, anyPolicy),
	},
	{
		reason:  "it decides what a gateway knows about a client",
		fields:  []string{"listeners[*].protocol", "listeners[*].tls.mode", "servers[*].protocol", "servers[*].port.protocol", "servers[*].tls.mode"},
		inOwner: atOwnerIf(isReplaced, testsAny(dnf.Source, dnf.ServerName)),
	},
	{
		reason:  "an Istio Gateway may move to pods that have other policies",
		fields:  []string{"selector.*"},
		inOwner: atOwnerIf(lacksPodsOfOwner, anyPolicy),
	},
}

// A selectPolicies returns the test for the policies whose effect depends on c.
type selectPolicies = func(e *resourceEdits, c *changedSetting) policyTest

// dependents looks up c in [settingDependencies].
func (e *resourceEdits) dependents(c *changedSetting) policyTest {
	for _, row := range settingDependencies {
		if !matchesAny(row.fields, c.Field) {
			continue
		}
		selects := row.inOwner
		if c.Owner == (istio.Object{}) {
			selects = row.inInstallation
		}
		if selects == nil {
			break
		}
		return selects(e, c)
	}
	return noPolicy
}

func policiesThat(test policyTest) selectPolicies {
	return func(*resourceEdits, *changedSetting) policyTest { return test }
}

// unlessChangesFound is for a setting that the comparison evaluates if it is in a MeshConfig
// that was read. A change that the report lists may then be its effect.
func unlessChangesFound(selects selectPolicies) selectPolicies {
	return func(e *resourceEdits, c *changedSetting) policyTest {
		if e.FoundChanges {
			return noPolicy
		}
		return selects(e, c)
	}
}

// atOwnerIf selects those of the owner's policies that pass test, if the change meets condition.
func atOwnerIf(condition func(*resourceEdits, *changedSetting) bool, test policyTest) selectPolicies {
	return func(e *resourceEdits, c *changedSetting) policyTest {
		if !condition(e, c) {
			return noPolicy
		}
		applies := e.appliesTo(c.Owner)
		return func(p *istio.Policy) bool { return applies(p) && test(p) }
	}
}

// atOrBehindOwner is like atOwnerIf, but any policy may be behind a gateway.
func atOrBehindOwner(test policyTest) selectPolicies {
	return func(e *resourceEdits, c *changedSetting) policyTest {
		if e.isGateway(c.Owner) {
			return test
		}
		return atOwnerIf(always, test)(e, c)
	}
}

func always(*resourceEdits, *changedSetting) bool { return true }

func isReplaced(_ *resourceEdits, c *changedSetting) bool { return c.before != "" && c.after != "" }

// changesController reports whether istiod is likely to run the Gateways of only one class.
func changesController(_ *resourceEdits, c *changedSetting) bool {
	return strings.Contains(c.before, "istio") != strings.Contains(c.after, "istio")
}

func usersOfProvider(_ *resourceEdits, c *changedSetting) policyTest {
	provider := c.Field[strings.Index(c.Field, "[")+1 : strings.LastIndex(c.Field, "].envoyExtAuthz")]
	return func(p *istio.Policy) bool { return p.Spec.GetProvider().GetName() == provider }
}

func inEitherRootNamespace(e *resourceEdits, c *changedSetting) policyTest {
	roots := []string{cmp.Or(c.before, defaultRootNamespace), cmp.Or(c.after, defaultRootNamespace)}
	return func(p *istio.Policy) bool {
		return slices.Contains(roots, p.Namespace) && e.before.Manifests.Policy(p.Namespace, p.Name) != nil
	}
}

// testingChangedPaths selects the policies that test paths, unless they see the same paths
// because c restates the mode or is overridden.
func testingChangedPaths(e *resourceEdits, c *changedSetting) policyTest {
	was, is := e.before.Manifests.MeshConfig, e.after.Manifests.MeshConfig
	wasRead := !proto.Equal(was.GetPathNormalization(), is.GetPathNormalization()) ||
		!proto.Equal(was.GetDefaultConfig().GetConnectionSettings(), is.GetDefaultConfig().GetConnectionSettings())
	// The options do not tell rejecting a path from unescaping it.
	stopsRejecting := c.before == "REJECT_REQUEST"
	isMeshWide := strings.HasPrefix(c.Field, manifest.MeshConfigField)
	if isMeshWide && wasRead && !stopsRejecting && e.before.PathOptions == e.after.PathOptions {
		return noPolicy
	}
	return testsPathValues
}

func stopsRedirecting(e *resourceEdits, c *changedSetting) bool {
	server := strings.TrimSuffix(c.Field, ".tls.httpsRedirect")
	protocol := e.after.Manifests.Settings()[c.Owner][server+".port.protocol"] // empty if the server was deleted
	return c.before == "true" && manifest.IsPlainHTTP(protocol)
}

func (e *resourceEdits) isGateway(o istio.Object) bool {
	set := e.after.Manifests
	if s := set.Service(o); s != nil {
		return set.IsGateway(o.Namespace, s.Selector)
	}
	return o.Kind == "Gateway" || slices.ContainsFunc(set.Workloads(o.Namespace), func(w *istio.Workload) bool {
		return w.Name == o.Name && w.Gateway
	})
}

func isClassicGateway(o istio.Object) bool {
	return o.Kind == "Gateway" && o != manifest.GatewayObject(o.Namespace, o.Name)
}

// lacksPodsOfOwner reports whether the old revision lacks the pods that an Istio Gateway selects.
func lacksPodsOfOwner(e *resourceEdits, c *changedSetting) bool {
	selector := map[string]string{}
	for field, value := range e.before.Manifests.Settings()[c.Owner] {
		if label, ok := strings.CutPrefix(field, "selector."); ok {
			selector[label] = value
		}
	}
	return !slices.ContainsFunc(e.before.Manifests.Mesh.Workloads, func(w istio.Workload) bool {
		return mesh.Selects(selector, w.Labels)
	})
}

// appliesTo returns the test for the policies that may protect owner.
func (e *resourceEdits) appliesTo(owner istio.Object) policyTest {
	set := e.after.Manifests
	if isClassicGateway(owner) { // Its pods may be in any namespace.
		return func(p *istio.Policy) bool {
			selector := p.Spec.GetSelector().GetMatchLabels()
			return e.before.Manifests.IsGateway(p.Namespace, selector) || set.IsGateway(p.Namespace, selector)
		}
	}
	indexes := e.policiesOnPathsTo(owner)
	if indexes == nil {
		return anyPolicy
	}
	applies := map[*istio.Policy]bool{}
	for i := range indexes {
		applies[&set.Policies[i].Policy] = true
	}
	return func(p *istio.Policy) bool { return applies[p] }
}

// namingChangedTrustDomain selects the policies that name a trust domain that only one
// revision has. A comparison uses the same identity on both sides, so it misses that effect.
func namingChangedTrustDomain(e *resourceEdits, _ *changedSetting) policyTest {
	if len(e.after.Options.TrustDomains) > 0 { // The option overrides the setting.
		return noPolicy
	}
	was, is := e.before.Manifests.TrustDomains(), e.after.Manifests.TrustDomains()
	if slices.Equal(was, is) { // The setting is in values that were not evaluated.
		return testsAny(dnf.Source)
	}
	var changed []string
	for _, domain := range slices.Concat(was, is) {
		if slices.Contains(was, domain) != slices.Contains(is, domain) {
			changed = append(changed, domain)
		}
	}
	return namesTrustDomain(changed...)
}

// namesTrustDomain returns the test for the policies whose clients have one of domains.
func namesTrustDomain(domains ...string) policyTest {
	return testsValue(dnf.Source, func(value string) bool {
		domain, _, hasPath := strings.Cut(value, "/")
		// In a principal, cluster.local stands for the mesh's trust domain.
		isPlaceholder := hasPath && domain == "cluster.local"
		return !isPlaceholder && slices.Contains(domains, strings.TrimSuffix(domain, "*"))
	})
}

func testsConstraint(matches func(dnf.Constraint) bool) policyTest {
	return func(p *istio.Policy) bool {
		return slices.ContainsFunc(dnf.ExpandRules([]istio.Policy{*p}), func(r dnf.ExpandedRule) bool {
			return slices.ContainsFunc(r.Constraints, matches)
		})
	}
}

func testsAny(kinds ...dnf.AttributeKind) policyTest {
	return testsConstraint(func(field dnf.Constraint) bool { return slices.Contains(kinds, field.Attribute.Kind) })
}

func testsClientCertificate(p *istio.Policy) bool {
	header := dnf.RequestAttribute{Kind: dnf.Header, Name: "x-forwarded-client-cert"}
	return testsConstraint(func(field dnf.Constraint) bool { return field.Attribute == header })(p)
}

// testsPathValues reports whether p treats some paths differently than others.
func testsPathValues(p *istio.Policy) bool {
	isSpecific := func(value string) bool { return value != "*" && value != "/*" }
	return testsValue(dnf.Path, isSpecific)(p)
}

func testsValue(kind dnf.AttributeKind, matches func(value string) bool) policyTest {
	return testsConstraint(func(field dnf.Constraint) bool {
		values := slices.Concat(field.Values, field.NotValues)
		return field.Attribute.Kind == kind && slices.ContainsFunc(values, matches)
	})
}
