package policydiff

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// This file sorts the changed settings into those that are irrelevant, those that a
// policy depends on, and the rest. It models none of them.

// irrelevantSetting matches the fields that concern only telemetry, capacity,
// scheduling, timing or the version of an image.
var irrelevantSetting = lazyregexp.New(`(^|\.)(` +
	`accessLog\w*|enableEnvoyAccessLogService|enableTracing|tracing|enablePrometheusMerge|proxyStatsMatcher|` +
	`defaultProviders|logging|logLevel|componentLogLevel|logAsJson|` +
	`resources|replicas|replicaCount|autoscale\w*|hpaSpec|podDisruptionBudget|concurrency|` +
	`affinity|nodeSelector|tolerations|topologySpreadConstraints|priorityClassName|` +
	`connectTimeout|tcpKeepalive|dnsRefreshRate|\w*[dD]rainDuration|holdApplicationUntilProxyStarts|` +
	`hub|tag|image|imagePull\w+|certificateRefs)($|[.\[])|` +
	`^sidecar\.istio\.io/(proxyCPU\w*|proxyMemory\w*|proxyImage|\w*[lL]ogLevel|stats\w+|status)$|` +
	`^prometheus\.istio\.io/|` +
	`^meshConfig\.extensionProviders\[.*\]\.(name$|zipkin|datadog|skywalking|opentelemetry|prometheus|envoy\w+(Als|AccessLog))`)

// freeKey matches the fields that end in a name of the user's choice, such as a label.
var freeKey = lazyregexp.New(`^selector\.|[lL]abels\.|\.envoyExtAuthz`)

func isIrrelevant(field string) bool {
	return irrelevantSetting().MatchString(field) && !freeKey().MatchString(field)
}

// comparedSetting matches the fields that [Compare] evaluates in full.
var comparedSetting = lazyregexp.New(`^(sidecar\.istio\.io/inject|gateway\.istio\.io/service-account|` +
	`traffic\.sidecar\.istio\.io/(includeInboundPorts|excludeInboundPorts|excludeOutboundPorts))$`)

const defaultRootNamespace = "istio-system"

// defaultValues holds the values that mean the same as none, by the end of their field.
// The API server fills in some of them.
var defaultValues = map[string]string{
	".failOpen":                        "false",
	".allowedRoutes.namespaces.from":   "Same",
	".tls.mode":                        "Terminate",
	"type":                             "ClusterIP",
	"externalTrafficPolicy":            "Cluster",
	"meshConfig.enableAutoMtls":        "true",
	"meshConfig.rootNamespace":         defaultRootNamespace,
	"meshConfig.trustDomain":           "cluster.local",
	".pathNormalization.normalization": "BASE",
}

// A changedSetting is a setting of the new revision's owner, with both of its values.
// A value is empty if the revision has none.
type changedSetting struct {
	manifest.Setting
	was, is string
}

// changedSettings returns the settings that differ, in order. It omits those of an owner
// that only one revision has, such as a new application.
func (e *edit) changedSettings() (all []changedSetting) {
	before, after := e.before.Manifests.Settings(), e.after.Manifests.Settings()
	compare := func(owner istio.Object, was, is map[string]string) {
		fields := map[string]string{}
		maps.Copy(fields, was)
		maps.Copy(fields, is)
		for field := range fields {
			if was[field] == is[field] {
				continue
			}
			c := changedSetting{manifest.Setting{Owner: owner, Field: field}, was[field], is[field]}
			if !c.restatesDefault() && !isIrrelevant(field) && !comparedSetting().MatchString(field) {
				all = append(all, c)
			}
		}
	}
	var installation istio.Object
	compare(installation, before[installation], after[installation])
	for owner, is := range after {
		if was, exists := before[e.oldName(owner)]; exists && owner != installation {
			compare(owner, was, is)
		}
	}
	slices.SortFunc(all, func(a, b changedSetting) int { return strings.Compare(a.String(), b.String()) })
	return all
}

// restatesDefault reports whether one revision omits the value that the other has.
func (c *changedSetting) restatesDefault() bool {
	if c.was != "" && c.is != "" {
		return false
	}
	for suffix, value := range defaultValues {
		if strings.HasSuffix(c.Field, suffix) && c.was+c.is == value {
			return true
		}
	}
	return false
}

// classifySettings names each changed setting in one of the two parts of its result.
func (e *edit) classifySettings() (gaps Gaps) {
	changed := e.changedSettings()
	if len(changed) == 0 {
		return gaps
	}
	policies := e.lastingPolicies()
	byPolicy := map[*istio.Policy][]string{}
	for i := range changed {
		c := &changed[i]
		dependsOnIt := e.dependency(c)
		if j := slices.IndexFunc(policies, dependsOnIt); j >= 0 {
			byPolicy[policies[j]] = append(byPolicy[policies[j]], c.String())
		} else {
			gaps.Settings = append(gaps.Settings, c.String())
		}
	}
	for p, names := range byPolicy {
		gaps.Incomplete = append(gaps.Incomplete, fmt.Sprintf("%s/%s depends on a setting that changed, but was not compared: %s",
			p.Namespace, p.Name, strings.Join(names, ", ")))
	}
	return gaps
}

// lastingPolicies returns the new versions of the enforced policies that both revisions
// have. The comparison shows the whole effect of adding or removing one.
func (e *edit) lastingPolicies() (all []*istio.Policy) {
	set := e.after.Manifests
	var onTarget map[int]bool
	if e.Target != (istio.Object{}) {
		onTarget = e.policiesOnPathsTo(e.Target)
	}
	for i := range set.Policies {
		p := &set.Policies[i].Policy
		isLasting := e.before.Manifests.Policy(p.Namespace, p.Name) != nil || !e.FoundChanges
		if isLasting && !manifest.IsDryRun(p) && (onTarget == nil || onTarget[i]) {
			all = append(all, p)
		}
	}
	return all
}

// policiesOnPathsTo returns the indexes of the new policies that a request to destination
// may meet. It returns nil if that is unknown.
func (e *edit) policiesOnPathsTo(destination istio.Object) map[int]bool {
	set := e.after.Manifests
	plan, err := proxypath.FindPossiblePaths(set, e.after.optionsFor(destination, 0))
	if err != nil {
		return nil
	}
	indexes := map[int]bool{}
	for _, path := range plan.For(nil).Paths {
		for i := range path.Proxies {
			target := &path.Proxies[i].Target
			for _, j := range set.PolicyIndexesFor(&target.Target) {
				if p := &set.Policies[j]; target.IsSelectedBy(p.Namespace, p.Spec) {
					indexes[j] = true
				}
			}
		}
	}
	return indexes
}

// A policyTest reports whether a policy has some property.
type policyTest = func(*istio.Policy) bool

func anyPolicy(*istio.Policy) bool { return true }
func noPolicy(*istio.Policy) bool  { return false }

var (
	providerField = lazyregexp.New(`^meshConfig\.extensionProviders\[(.*)\]\.envoyExtAuthz\w+\.(\w+)`)
	// addressField matches the settings that decide which address a client has.
	addressField = lazyregexp.New(`gatewayTopology\.(numTrustedProxies|proxyProtocol)|externalTrafficPolicy$`)
	// identityField matches the settings that decide who has an identity.
	identityField = lazyregexp.New(`^meshConfig\.(enableAutoMtls|caCertificates|ca\.)`)
	// protocolField matches the settings that decide what a gateway knows about a client.
	protocolField = lazyregexp.New(`^(listeners|servers)\[.*\]\.((port\.)?protocol|tls\.mode)$`)
)

// dependency returns the test for the policies whose effect depends on c.
func (e *edit) dependency(c *changedSetting) policyTest {
	if m := providerField().FindStringSubmatch(c.Field); m != nil && m[2] != "timeout" {
		return func(p *istio.Policy) bool { return p.Spec.GetProvider().GetName() == m[1] }
	}
	if c.Owner != (istio.Object{}) {
		return e.ownerDependency(c)
	}
	switch {
	case addressField().MatchString(c.Field):
		return addressDependency(c.Field)
	case strings.HasSuffix(c.Field, "gatewayTopology.forwardClientCertDetails"):
		return testsClientCertificate
	case identityField().MatchString(c.Field):
		return testsAny(dnf.Source)
	case strings.HasPrefix(c.Field, "meshConfig.discoverySelectors"):
		return e.leavesOrEntersDiscovery
	case e.FoundChanges:
		// The remaining settings are evaluated if they are in a MeshConfig that was read.
		// A change may be their effect.
	case c.Field == "meshConfig.pathNormalization.normalization":
		isOverridden := e.before.PathOptions == e.after.PathOptions &&
			e.before.Manifests.PathNormalization() != e.after.Manifests.PathNormalization()
		if !isOverridden {
			return testsPathValues
		}
	case c.Field == "meshConfig.trustDomain" || c.Field == "meshConfig.trustDomainAliases":
		if len(e.after.Options.TrustDomains) == 0 {
			return e.namesChangedTrustDomain()
		}
	case c.Field == "meshConfig.rootNamespace":
		return func(p *istio.Policy) bool {
			isInRoot := p.Namespace == cmp.Or(c.was, defaultRootNamespace) || p.Namespace == cmp.Or(c.is, defaultRootNamespace)
			return isInRoot && e.before.Manifests.Policy(p.Namespace, p.Name) != nil
		}
	}
	return noPolicy
}

// ownerDependency is like [edit.dependency] for a setting of a Gateway, Service or workload.
func (e *edit) ownerDependency(c *changedSetting) policyTest {
	isReplaced := c.was != "" && c.is != ""
	var test policyTest
	switch {
	case strings.HasSuffix(c.Field, "gatewayTopology.forwardClientCertDetails"):
		return testsClientCertificate
	case addressField().MatchString(c.Field) && e.isGateway(c.Owner):
		return addressDependency(c.Field) // also behind the gateway
	case addressField().MatchString(c.Field):
		test = addressDependency(c.Field)
	case c.Field == "gatewayClassName" && isIstioClass(c.was) != isIstioClass(c.is):
		test = anyPolicy
	case protocolField().MatchString(c.Field) && isReplaced:
		test = testsAny(dnf.Source, dnf.ServerName)
	case strings.HasPrefix(c.Field, "selector.") && !e.showsPodsOf(c.Owner):
		test = anyPolicy
	default:
		return noPolicy
	}
	applies := e.appliesTo(c.Owner)
	return func(p *istio.Policy) bool { return applies(p) && test(p) }
}

// isIstioClass reports whether istiod is likely to run the Gateways of a class. Other
// controllers enforce no AuthorizationPolicy.
func isIstioClass(class string) bool { return strings.Contains(class, "istio") }

func (e *edit) isGateway(o istio.Object) bool {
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

// showsPodsOf reports whether the old revision has the pods that an Istio Gateway selects.
func (e *edit) showsPodsOf(gateway istio.Object) bool {
	selector := map[string]string{}
	for field, value := range e.before.Manifests.Settings()[gateway] {
		if label, ok := strings.CutPrefix(field, "selector."); ok {
			selector[label] = value
		}
	}
	return slices.ContainsFunc(e.before.Manifests.Mesh.Workloads, func(w istio.Workload) bool {
		return mesh.Selects(selector, w.Labels)
	})
}

// appliesTo returns the test for the policies that may protect owner.
func (e *edit) appliesTo(owner istio.Object) policyTest {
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

func addressDependency(field string) policyTest {
	if strings.HasSuffix(field, "numTrustedProxies") {
		return testsAny(dnf.RemoteIP)
	}
	return testsAny(dnf.RemoteIP, dnf.SourceIP)
}

// leavesOrEntersDiscovery reports whether istiod may start or stop watching the
// namespace of p.
func (e *edit) leavesOrEntersDiscovery(p *istio.Policy) bool {
	was, knowsBefore := isDiscovered(e.before.Manifests, p.Namespace)
	is, knowsAfter := isDiscovered(e.after.Manifests, p.Namespace)
	wasRead := e.before.Manifests.MeshConfig != nil && e.after.Manifests.MeshConfig != nil
	return was != is || !knowsBefore || !knowsAfter || !wasRead
}

// relabeledNamespaces describes the Namespaces with policies that start or stop matching
// the discovery selectors because their labels change.
func (e *edit) relabeledNamespaces() (found []string) {
	before, after := e.before.Manifests, e.after.Manifests
	if len(after.MeshConfig.GetDiscoverySelectors()) == 0 {
		return nil
	}
	for _, p := range e.lastingPolicies() {
		was, knowsBefore := isDiscovered(before, p.Namespace)
		is, knowsAfter := isDiscovered(after, p.Namespace)
		isRelabeled := !maps.Equal(before.NamespaceLabels(p.Namespace), after.NamespaceLabels(p.Namespace))
		if isRelabeled && knowsBefore && knowsAfter && was != is {
			found = append(found, fmt.Sprintf("the new labels of Namespace %s change whether it matches discoverySelectors, "+
				"and so whether istiod reads its policies", p.Namespace))
		}
	}
	return found
}

// isDiscovered reports whether the discovery selectors of set match namespace, and
// whether the input shows that.
func isDiscovered(set *manifest.Set, namespace string) (discovered, known bool) {
	selectors := set.MeshConfig.GetDiscoverySelectors()
	if len(selectors) == 0 || namespace == set.RootNamespace() {
		return true, true
	}
	_, known = set.NamespaceWaypoint(namespace)
	for _, in := range selectors {
		selector := mesh.LabelSelector{MatchLabels: in.GetMatchLabels()}
		for _, x := range in.GetMatchExpressions() {
			selector.MatchExpressions = append(selector.MatchExpressions,
				mesh.LabelExpression{Key: x.GetKey(), Operator: x.GetOperator(), Values: x.GetValues()})
		}
		discovered = discovered || selector.SelectsNamespace(namespace, set.NamespaceLabels(namespace))
	}
	return discovered, known
}

// namesChangedTrustDomain returns the test for the policies that have a trust domain that
// only one revision has. A comparison uses the same identity on both sides, although
// every client's identity changes with the trust domain.
func (e *edit) namesChangedTrustDomain() policyTest {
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
	return testsConstraint(func(field dnf.Constraint) bool {
		return field.Attribute.Kind == dnf.Source && slices.ContainsFunc(slices.Concat(field.Values, field.NotValues), func(value string) bool {
			domain, _, hasPath := strings.Cut(value, "/")
			// In a principal, cluster.local stands for the mesh's trust domain.
			isPlaceholder := hasPath && domain == "cluster.local"
			return !isPlaceholder && slices.Contains(changed, strings.TrimSuffix(domain, "*"))
		})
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
	return testsConstraint(func(field dnf.Constraint) bool {
		return field.Attribute.Kind == dnf.Path && slices.ContainsFunc(slices.Concat(field.Values, field.NotValues), isSpecific)
	})(p)
}
