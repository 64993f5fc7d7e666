package lint

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// checkValues checks the individual values and value lists of every policy.
func (l *linter) checkValues() {
	for _, p := range l.policies {
		for _, t := range l.constraints(p) {
			forEachValue(t, func(v, field string, not bool) {
				others := t.Values
				if not {
					others = t.NotValues
				}
				l.checkValue(t, lintedPolicyValue{
					containingPolicy:    p,
					value:               v,
					fieldPath:           field,
					inNegativeField:     not,
					containingValueList: others,
				})
			})
			l.checkDuplicateValues(p, valueList{&t, p.Namespace, t.Values}, t.FieldPath)
			l.checkDuplicateValues(p, valueList{&t, p.Namespace, t.NotValues}, t.NotValuesPath)
			l.checkIPRanges(p, t.Attribute, t.Values, t.FieldPath)
			l.checkIPRanges(p, t.Attribute, t.NotValues, t.NotValuesPath)
			l.checkValueList(p, t)
		}
	}
}

func (l *linter) checkValue(t dnf.Constraint, v lintedPolicyValue) {
	if v.value == "" {
		return // reported by checkIstiodAcceptsPolicies
	}
	switch t.Name {
	case "principals", "source.principal":
		l.checkPrincipal(v)
	case "namespaces", "source.namespace":
		l.checkNamespace(v)
	case "serviceAccounts", "source.serviceAccount":
		l.checkServiceAccount(v)
	case "requestPrincipals", "request.auth.principal":
		l.checkRequestPrincipal(v)
	}
	switch t.Attribute.Kind {
	case dnf.Method:
		l.checkMethod(v)
	case dnf.Path:
		l.checkPath(v)
	case dnf.Host:
		l.checkHost(v)
	case dnf.Port:
		l.checkPort(v)
	case dnf.Header, dnf.Claim, dnf.ServerName:
		l.checkInnerWildcard(v)
	}
}

// A lintedPolicyValue is one value in a policy, together with its field path
// and the list that contains it.
type lintedPolicyValue struct {
	containingPolicy    *lintedPolicy
	value               string
	fieldPath           string
	inNegativeField     bool // in a negative field such as notPaths
	containingValueList []string
}

func (v lintedPolicyValue) reportFinding(l *linter, rule, text, hint string) bool {
	return l.reportFinding(v.containingPolicy, rule, v.fieldPath, text, hint)
}

// suggest adds a lint finding for the policy value v, with a suggested fix that
// replaces v with the given values.
func (v lintedPolicyValue) suggest(l *linter, rule, text string, values ...string) {
	edit := PolicyEdit{v.fieldPath, values}
	l.proposeEdit(v.reportFinding(l, rule, text,
		"did you mean "+strings.TrimPrefix(edit.String(), "replace with ")+"?"),
		v.containingPolicy, v.fieldPath, values...)
}

// unmatchableEffect returns the closing phrase of a lint message about a policy
// value that can never match, such as "so this value allows nothing". The
// phrase depends on the policy's action, and on whether the value is in a
// negated field such as notPaths.
func (v lintedPolicyValue) unmatchableEffect() string {
	if v.inNegativeField {
		return "so the exception has no effect"
	}
	switch {
	case v.containingPolicy.isAllow():
		return "so this value allows nothing"
	case v.containingPolicy.isDeny():
		return "so this value denies nothing"
	}
	return "so this value has no effect"
}

// narrowingCaveat returns a clause for a hint that makes v match less. It is empty
// unless that edit can allow more.
func (v lintedPolicyValue) narrowingCaveat() string {
	switch {
	case !v.inNegativeField:
		return v.containingPolicy.narrowingCaveat()
	case v.containingPolicy.isAllow():
		return wideningCaveat
	}
	return ""
}

// checkInnerWildcard adds a lint finding if the policy value x contains a "*"
// that Istio matches literally, as in "/a/*/b" or "*foo*". Istio supports only
// one wildcard, at the start or end of a value; only namespace values may have
// others. checkInnerWildcard returns true if x contains such a "*".
func (l *linter) checkInnerWildcard(x lintedPolicyValue) bool {
	v := x.value
	inner := strings.TrimSuffix(strings.TrimPrefix(v, "*"), "*")
	both := len(v) > 1 && strings.HasPrefix(v, "*") && strings.HasSuffix(v, "*")
	if strings.Contains(v, "{*}") || strings.Contains(v, "{**}") || (!strings.Contains(inner, "*") && !both) {
		return false
	}
	if slices.ContainsFunc(x.containingValueList, func(o string) bool {
		return o != v && strings.HasSuffix(o, "*") && strings.HasPrefix(v, strings.TrimSuffix(o, "*"))
	}) {
		// Another value already has the intended effect, which
		// checkDuplicateValues reports.
		return true
	}
	text := fmt.Sprintf("%q: * is a wildcard only at the start or end of a value and is matched literally here, %s", v,
		x.unmatchableEffect())
	if both {
		text = fmt.Sprintf("%q: a value can have only one wildcard, and the trailing * is matched literally, %s", v,
			x.unmatchableEffect())
	}
	if as := wildcardPathToURITemplate(v); as != "" {
		x.suggest(l, findingid.MiddleWildcard, text, as)
	} else {
		x.reportFinding(l, findingid.MiddleWildcard, text, "list the intended values, or use a single * at the start or end")
	}
	return true
}

// wildcardPathToURITemplate converts a path whose wildcards are whole segments,
// such as /a/*/b or /a/**, to a path template. It returns "" if there is no
// equivalent template, for example if a wildcard is only part of a segment.
func wildcardPathToURITemplate(v string) string {
	if !strings.HasPrefix(v, "/") {
		return ""
	}
	segments := strings.Split(v, "/")
	for i, s := range segments {
		if !strings.Contains(s, "*") {
			continue
		}
		switch {
		case strings.Trim(s, "*") != "":
			return ""
		case i == len(segments)-1, s == "**" && !strings.Contains(strings.Join(segments[i+1:], "/"), "*"):
			segments[i] = "{**}"
		case s == "**":
			return "" // {**} must be the last operator
		default:
			segments[i] = "{*}"
		}
	}
	return strings.Join(segments, "/")
}

// kubernetesNamePattern matches a Kubernetes name that may contain wildcards.
var kubernetesNamePattern = lazyregexp.New(`^[a-z0-9*]([-a-z0-9.*]*[a-z0-9*])?$`)

func (l *linter) checkPrincipal(x lintedPolicyValue) {
	v := x.value
	never := fmt.Sprintf("%q is not a valid principal, %s", v, x.unmatchableEffect())
	form := "use <trust domain>/ns/<namespace>/sa/<service account>, for example cluster.local/ns/" +
		x.containingPolicy.Namespace + "/sa/web"
	parts := strings.Split(v, "/")
	_, address := parseCIDR(v)
	switch {
	case address:
		x.reportFinding(l, findingid.PrincipalForm,
			fmt.Sprintf("%q is an IP address, not a principal, %s", v, x.unmatchableEffect()),
			"move it to ipBlocks")
		return
	case strings.HasPrefix(v, istioname.Scheme):
		x.suggest(l, findingid.PrincipalForm,
			fmt.Sprintf("%q must not start with spiffe:// because Istio adds that prefix, %s", v,
				x.unmatchableEffect()),
			istioname.TrimScheme(v))
		return
	case v == "*":
		return
	case strings.HasPrefix(v, "system:serviceaccount:"):
		if f := strings.Split(v, ":"); len(f) == 4 {
			x.suggest(l, findingid.PrincipalForm, never, "cluster.local/ns/"+f[2]+"/sa/"+f[3])
		} else {
			x.reportFinding(l, findingid.PrincipalForm, never, form)
		}
		return
	}
	if l.checkInnerWildcard(x) {
		return
	}
	if strings.HasPrefix(v, "*") {
		if !strings.HasPrefix(v, "*/") {
			x.reportFinding(l, findingid.WidePrincipal,
				fmt.Sprintf("%q also matches other service accounts with the same suffix, such as %s", v, "x"+v[1:]),
				"use the full principal, or at least a full segment: */sa/<service account>"+x.narrowingCaveat())
		} else if strings.HasPrefix(v, "*/sa/") {
			x.reportFinding(l, findingid.WidePrincipal,
				fmt.Sprintf("%q matches a service account with this name in any namespace, so anyone who can create a namespace can obtain a matching identity",
					v),
				"include the namespace: cluster.local/ns/<namespace>"+v[1:]+x.narrowingCaveat())
		}
		return
	}
	if strings.HasSuffix(v, "*") {
		switch {
		case strings.HasPrefix(v, "ns/"), strings.HasPrefix(v, "/"):
			x.suggest(l, findingid.PrincipalForm, never,
				l.manifests.TrustDomains()[0]+"/"+strings.TrimPrefix(v, "/"))
		case len(parts) == 3 && parts[1] == "ns" && parts[2] != "*":
			x.reportFinding(l, findingid.WidePrincipal,
				fmt.Sprintf("%q also matches other namespaces with the same prefix", v),
				"to match a single namespace, end its name with a slash: "+strings.TrimSuffix(v, "*")+"/*"+x.narrowingCaveat())
		default:
			l.checkTrustDomain(x, parts[0])
		}
		return
	}
	id, ok := istioname.ParsePrincipal(v)
	isName := kubernetesNamePattern().MatchString
	switch {
	case ok && isName(id.Namespace) && isName(id.ServiceAccount):
		l.checkTrustDomain(x, id.TrustDomain)
	case len(parts) == 4 && parts[0] == "ns" && parts[2] == "sa":
		x.suggest(l, findingid.PrincipalForm, never, "cluster.local/"+v)
	case len(parts) == 5 && parts[0] == "" && parts[1] == "ns":
		x.suggest(l, findingid.PrincipalForm, never, "cluster.local"+v)
	case len(parts) == 2 && isName(parts[0]) && isName(parts[1]):
		x.reportFinding(l, findingid.PrincipalForm, never,
			fmt.Sprintf("move it to serviceAccounts, or use cluster.local/ns/%s/sa/%s", parts[0], parts[1]))
	case len(parts) == 1 && isName(v):
		x.reportFinding(l, findingid.PrincipalForm, never,
			fmt.Sprintf("move it to serviceAccounts or namespaces, or use cluster.local/ns/%s/sa/%s", x.containingPolicy.Namespace, v))
	default:
		x.reportFinding(l, findingid.PrincipalForm, never, form)
	}
}

// checkTrustDomain reports a principal whose domain is neither the mesh's trust
// domain nor one of its aliases. It does nothing unless the trust domain
// is stated.
func (l *linter) checkTrustDomain(x lintedPolicyValue, domain string) {
	v := x.value
	known := l.manifests.TrustDomains()
	if l.manifests.AssumesTrustDomain() || slices.Contains(known, domain) ||
		strings.Contains(domain, "*") {
		return
	}
	if domain == "cluster.local" {
		if strings.HasSuffix(v, "*") && strings.Count(v, "/") != 4 {
			x.suggest(l, findingid.TrustDomain,
				fmt.Sprintf("%q: cluster.local is an alias for the mesh's trust domain (%s) only in a full principal, not in a prefix, %s",
					v, known[0], x.unmatchableEffect()),
				known[0]+strings.TrimPrefix(v, domain))
		}
		return
	}
	x.reportFinding(l, findingid.TrustDomain,
		fmt.Sprintf("%q is outside the mesh's trust domains (%s), so only clients from another mesh can match", v, strings.Join(known, ", ")),
		"unless the client is in a federated mesh, use cluster.local, which is an alias for the mesh's trust domain; "+
			"if the value names a former trust domain of this mesh, add that domain to MeshConfig.trustDomainAliases")
}

func (l *linter) checkNamespace(x lintedPolicyValue) {
	v := x.value
	parts := strings.Split(v, "/")
	switch {
	case !kubernetesNamePattern().MatchString(v):
		text := fmt.Sprintf("%q is not a valid namespace name, %s", v, x.unmatchableEffect())
		switch {
		case len(parts) == 2 && parts[0] == "ns":
			x.suggest(l, findingid.NameForm, text, parts[1])
		case len(parts) == 5 && parts[1] == "ns":
			x.reportFinding(l, findingid.NameForm, text, "move it to principals, or, to match all service accounts in the namespace, use "+parts[2])
		default:
			x.reportFinding(l, findingid.NameForm, text, "use only the namespace name")
		}
	case v != "*" && strings.Contains(v, "*"):
		x.reportFinding(l, findingid.WideNamespace,
			fmt.Sprintf("%q matches every namespace that fits the pattern, including ones created later", v),
			"list the namespaces by name, unless only administrators can create namespaces"+x.narrowingCaveat())
	}
}

func (l *linter) checkServiceAccount(x lintedPolicyValue) {
	v := x.value
	parts := strings.Split(v, "/")
	if len(parts) <= 2 && !strings.Contains(v, "*") && kubernetesNamePattern().MatchString(parts[0]) &&
		kubernetesNamePattern().MatchString(parts[len(parts)-1]) {
		return
	}
	hint := "use <service account> for one in namespace " + x.containingPolicy.Namespace + ", or <namespace>/<service account>"
	if strings.Contains(v, "*") {
		hint = "wildcards are not allowed here; use namespaces, or principals such as cluster.local/ns/<namespace>/*"
	}
	text := fmt.Sprintf("%q is not a valid service account", v)
	if id, ok := istioname.ParsePrincipal(v); ok {
		x.suggest(l, findingid.NameForm, text, id.Namespace+"/"+id.ServiceAccount)
	} else {
		x.reportFinding(l, findingid.NameForm, text, hint)
	}
}

func (l *linter) checkRequestPrincipal(x lintedPolicyValue) {
	v := x.value
	if v == "*" || l.checkInnerWildcard(x) || strings.Contains(v, "/") {
		return
	}
	if strings.HasPrefix(v, "*") || strings.HasSuffix(v, "*") {
		return // any issuer or any subject
	}
	x.reportFinding(l, findingid.RequestPrincipalForm,
		fmt.Sprintf("%q has no slash and only matches tokens with issuer %q and an empty subject, %s", v, v, x.unmatchableEffect()),
		fmt.Sprintf("use <issuer>/<subject>, or %s/* to match every subject of the issuer", v))
}

// standardMethods lists the HTTP methods of RFC 9110, RFC 5789 and WebDAV,
// which account for nearly all traffic.
const standardMethods = " GET HEAD POST PUT DELETE CONNECT OPTIONS TRACE PATCH PROPFIND PROPPATCH MKCOL COPY MOVE " +
	"LOCK UNLOCK REPORT SEARCH QUERY PURGE "

// grpcMethodPattern matches a gRPC service and method, such as shop.Stock/List
// or /shop.Stock/*.
var grpcMethodPattern = lazyregexp.New(`^/?[A-Za-z_][A-Za-z0-9_.]*/([A-Za-z0-9_]+|\*)?$`)

func (l *linter) checkMethod(x lintedPolicyValue) {
	v := x.value
	upper := strings.ToUpper(v)
	if l.checkInnerWildcard(x) {
		return
	}
	if strings.Contains(v, "*") && !grpcMethodPattern().MatchString(v) {
		return
	}
	switch {
	case grpcMethodPattern().MatchString(v):
		x.reportFinding(l, findingid.MethodForm,
			fmt.Sprintf("%q is a gRPC method name, but the HTTP method of every gRPC call is POST, %s", v, x.unmatchableEffect()),
			fmt.Sprintf("use paths: [%q]", "/"+strings.TrimPrefix(v, "/")))
	case strings.ContainsAny(v, " ,|/"):
		x.reportFinding(l, findingid.MethodForm,
			fmt.Sprintf("%q is treated as a single method, %s", v, x.unmatchableEffect()),
			"list each method as a separate value")
	case v != upper:
		l.proposeEdit(l.reportWithSeverity(Warning, x.containingPolicy, findingid.MethodForm, x.fieldPath,
			fmt.Sprintf("%q: methods are case-sensitive before Istio 1.29.9, 1.30.6 and 1.31.2, and clients send %s, %s", v, upper,
				x.unmatchableEffect()), "replace with "+upper), x.containingPolicy, x.fieldPath, upper)
	case !strings.Contains(standardMethods, " "+v+" "):
		l.reportWithSeverity(Warning, x.containingPolicy, findingid.MethodForm, x.fieldPath,
			fmt.Sprintf("%q is not a standard HTTP method", v), "check the spelling")
	}
}

func (l *linter) checkPort(x lintedPolicyValue) {
	v := x.value
	n, err := strconv.ParseUint(v, 10, 16)
	switch {
	case err != nil && strings.ContainsAny(v, "-,:"):
		x.reportFinding(l, findingid.PortForm, fmt.Sprintf("invalid port %q: ranges and lists are not supported", v),
			"list each port as a separate value")
	case err != nil:
		x.reportFinding(l, findingid.PortForm, fmt.Sprintf("%q is not a port number; port names are not supported", v),
			"use the port number that clients connect to, in quotes")
	case n == 0:
		x.reportFinding(l, findingid.PortForm, "clients never connect to port 0, "+x.unmatchableEffect(),
			"use the port number that clients connect to")
	}
}

// checkIPRanges checks a list of CIDR ranges for host bits and for a /0 range
// that covers only one IP family.
func (l *linter) checkIPRanges(p *lintedPolicy, a dnf.RequestAttribute, values []string, field string) {
	if a.Kind != dnf.SourceIP && a.Kind != dnf.RemoteIP && a.Kind != dnf.DestinationIP {
		return
	}
	all4, all6 := -1, -1
	for i, v := range values {
		prefix, err := netip.ParsePrefix(v)
		if err != nil {
			continue
		}
		if prefix.Masked() != prefix {
			x := lintedPolicyValue{containingPolicy: p, value: v, fieldPath: fmt.Sprintf("%s[%d]", field, i)}
			x.suggest(l, findingid.RangeForm,
				fmt.Sprintf("%q has host bits set beyond the /%d prefix, so it matches all of %s, not only the address %s",
					v, prefix.Bits(), prefix.Masked(), prefix.Addr()),
				prefix.Masked().String())
		}
		if prefix.Bits() == 0 {
			if prefix.Addr().Is4() {
				all4 = i
			} else {
				all6 = i
			}
		}
	}
	if (all4 >= 0) != (all6 >= 0) {
		other := "0.0.0.0/0"
		if all4 >= 0 {
			other = "::/0"
		}
		l.reportFinding(p, findingid.AllAddresses, fmt.Sprintf("%s[%d]", field, max(all4, all6)),
			"this range covers only one IP family (IPv4 or IPv6)", "add "+other+" to match every address")
	}
}
