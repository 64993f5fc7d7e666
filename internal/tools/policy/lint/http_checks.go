package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// regexpSyntaxPattern matches character sequences that are typical of regular
// expressions and rarely occur in paths.
var regexpSyntaxPattern = lazyregexp.New(`\.\*|\.\+|^\^|\$$|\[[^]]*-[^]]*\]|\\[dwbs.]|\(.*\||\)\?`)

// pathVariablePattern matches a variable path segment as routers and OpenAPI
// write it, such as /{id} or /:id.
var pathVariablePattern = lazyregexp.New(`/(\{[^{}/]*\}|:[A-Za-z_][A-Za-z0-9_]*)`)

func (l *linter) checkPath(x lintedPolicyValue) {
	v := x.value
	switch {
	case strings.Contains(v, "{*}") || strings.Contains(v, "{**}"):
		return
	case regexpSyntaxPattern().MatchString(v):
		text := fmt.Sprintf("%q is matched literally, not as a regular expression, %s", v, x.unmatchableEffect())
		if as, same := regexpToPathPatterns(v); same {
			x.suggest(l, findingid.PathRegex, text, as...)
		} else if as != nil {
			x.reportFinding(l, findingid.PathRegex, text,
				"the closest equivalent is "+strings.Join(as, " and ")+", but it does not match exactly the same paths: {*} matches any single segment")
		} else {
			x.reportFinding(l, findingid.PathRegex, text,
				"use a prefix (/api/*), a suffix (*.html) or a template (/api/{*}/items, /api/{**})")
		}
		return
	case strings.ContainsAny(v, "{}") || (strings.Contains(v, "/:") && pathVariablePattern().MatchString(v)):
		x.suggest(l, findingid.PathForm,
			fmt.Sprintf("%q: path templates support only {*} (one segment) and {**} (any number of segments), %s", v, x.unmatchableEffect()),
			pathVariablePattern().ReplaceAllString(v, "/{*}"))
		return
	case strings.Contains(v, "://"):
		x.reportFinding(l, findingid.PathForm,
			fmt.Sprintf("%q is a full URL, not a path, %s", v, x.unmatchableEffect()),
			"move the host to hosts, and keep only the path here")
		return
	case strings.ContainsAny(v, "?"):
		x.reportFinding(l, findingid.PathForm,
			fmt.Sprintf("%q includes a query string, but paths are matched without it, %s", v,
				x.unmatchableEffect()),
			fmt.Sprintf("policies cannot match on the query string; %s matches this path with or without one",
				v[:strings.IndexByte(v, '?')]))
		return
	case strings.Contains(v, "#"):
		x.suggest(l, findingid.PathForm, fmt.Sprintf("%q includes a fragment, which clients do not send, %s", v,
			x.unmatchableEffect()), v[:strings.IndexByte(v, '#')])
		return
	}
	if l.checkInnerWildcard(x) {
		return
	}
	if !strings.HasPrefix(v, "/") && !strings.HasPrefix(v, "*") {
		x.suggest(l, findingid.PathForm,
			fmt.Sprintf("%q does not start with a slash, %s", v, x.unmatchableEffect()), "/"+v)
		return
	}
	if l.checkPathNormalized(x) {
		return
	}
	base := strings.TrimSuffix(v, "*")
	if base != v && !x.inNegativeField && x.containingPolicy.isAllow() && len(base) > 1 &&
		base[0] == '/' && !strings.ContainsAny(base[len(base)-1:], "/=-_.") {
		x.reportFinding(l, findingid.PathPrefix,
			fmt.Sprintf("%q also allows paths such as %sx because the prefix does not end with a slash", v, base),
			fmt.Sprintf("to match only %s and the paths below it, use %s and %s/*", base, base, base))
	}
}

// segmentRegexpPattern matches a regular expression that probably represents one
// path segment, such as [0-9]+.
var segmentRegexpPattern = lazyregexp.New(`^(\[[-0-9A-Za-z_]+\]\+|\\[dw]\+|\.\+|\.\*)$`)

// regexpToPathPatterns approximates a regular expression with path patterns
// that an AuthorizationPolicy supports. For example, "/api/.*" becomes
// "/api/*". It returns nil if there is no approximation.
//
// The result same is true if the patterns match exactly the same paths as the
// expression. If it is false, using the patterns could allow or deny unintended
// requests.
func regexpToPathPatterns(expression string) (patterns []string, same bool) {
	v := strings.ReplaceAll(strings.TrimSuffix(strings.TrimPrefix(expression, "^"), "$"), `\.`, ".")
	if !strings.HasPrefix(v, "/") {
		return nil, false
	}
	tails := []string{""}
	if rest, ok := strings.CutSuffix(v, "(/.*)?"); ok {
		v = rest
		tails = []string{"", "/*"}
	} else if rest, ok := strings.CutSuffix(strings.Replace(v, "(.*)", ".*", 1), ".*"); ok {
		v = rest
		tails = []string{"*"}
	}
	// Only this expression means the same as {*}. Its slash does not end a segment.
	const anySegment = "[^/]+"
	segments := strings.Split(strings.ReplaceAll(v, anySegment, "{*}"), "/")
	whole, same := false, true
	for i, s := range segments {
		if s == "{*}" || segmentRegexpPattern().MatchString(s) {
			segments[i] = "{*}"
			whole = true
			same = same && s == "{*}"
		} else if strings.ContainsAny(s, `[]()|+*?\{}^$`) {
			return nil, false
		}
	}
	for _, tail := range tails {
		one := strings.Join(segments, "/") + tail
		if whole && tail != "" {
			if !strings.HasSuffix(one, "/*") {
				return nil, false
			}
			one = strings.TrimSuffix(one, "*") + "{**}"
		}
		patterns = append(patterns, one)
	}
	return patterns, same
}

// checkPathNormalized reports a path that no request can have after path
// normalization. It returns true if it found this problem.
func (l *linter) checkPathNormalized(v lintedPolicyValue) bool {
	literal := strings.Trim(v.value, "*")
	if literal == "" || !strings.HasPrefix(literal, "/") {
		return false
	}
	normal, _, ok := pathnorm.Normalize(literal, l.pathNormalization)
	if ok && normal == literal {
		return false
	}
	v.suggest(l, findingid.PathNotNormal,
		fmt.Sprintf("%q does not occur in request paths after normalization (%s), %s", v.value,
			l.manifests.PathNormalization(), v.unmatchableEffect()),
		strings.Replace(v.value, literal, normal, 1)) // keep the wildcards
	return true
}

func (l *linter) checkHost(x lintedPolicyValue) {
	v := x.value
	if strings.Contains(v, "/") {
		x.reportFinding(l, findingid.HostForm,
			fmt.Sprintf("%q is not a valid host: it must not include a scheme or path, %s", v,
				x.unmatchableEffect()), "keep only the host here, and move the path to paths")
		return
	}
	if l.checkInnerWildcard(x) {
		return
	}
	if len(v) > 1 && v[0] == '*' && v[1] != '.' && v[1] != ':' && v[1] != '-' {
		x.suggest(l, findingid.WideHost,
			fmt.Sprintf("%q also matches hosts in other domains, such as evil%s", v, v[1:]), v[1:], "*."+v[1:])
	}
}

// checkValueList runs the lint checks that inspect all values of the policy
// field t together, as opposed to one value at a time.
func (l *linter) checkValueList(p *lintedPolicy, t dnf.Constraint) {
	switch t.Attribute.Kind {
	case dnf.Host:
		l.checkHostPorts(p, t.Values, t.FieldPath, false)
		l.checkHostPorts(p, t.NotValues, t.NotValuesPath, true)
	case dnf.Path:
		l.checkPathBypass(p, t)
	case dnf.Header:
		if p.isDeny() && len(t.Values) > 0 {
			l.reportFinding(p, findingid.HeaderBypass, t.FieldPath,
				fmt.Sprintf("the client controls the header %s and can bypass the rule by omitting the header or by sending several values, such as %q",
					t.Attribute.Name, t.Values[0]+",x"),
				"unless a gateway always sets this header, add a DENY rule for the HTTP ports whose notValues lists the permitted values")
		}
	}
	l.checkHeaderName(p, t)
}

// checkHostPorts reports hosts that are not also listed in a form that matches
// a Host header with a port.
func (l *linter) checkHostPorts(p *lintedPolicy, hosts []string, field string, not bool) {
	ported, wild := map[string]bool{}, map[string]bool{} // hosts with a port; prefixes
	for _, h := range hosts {
		h = strings.ToLower(h)
		if name, _, ok := strings.Cut(h, ":"); ok {
			ported[name] = true
		}
		if beginning, ok := strings.CutSuffix(h, "*"); ok {
			wild[beginning] = true
		}
	}
	var bare []string
	for _, h := range hosts {
		if h == "*" || strings.Contains(h, ":") || strings.HasSuffix(h, "*") || strings.Contains(h, "/") {
			continue
		}
		lower := strings.ToLower(h)
		withPort := ported[lower]
		for i := range len(lower) + 1 {
			withPort = withPort || wild[lower[:i]]
		}
		if !withPort {
			bare = append(bare, h)
		}
	}
	if len(bare) == 0 {
		return
	}
	severity := l.severityByRule[findingid.HostPort]
	labels := p.Spec.GetSelector().GetMatchLabels()
	if p.isAllow() && !not && (p.targetsIngressGateway() || l.manifests.IsGateway(p.Namespace, labels)) {
		// A gateway's clients use the default ports, and a mismatch only
		// denies.
		return
	}
	text := "on ports other than 80 and 443, clients send a host such as %s:8080, which does not match %s, so "
	switch {
	case p.isAllow() && !not:
		text += "their requests are denied"
	case !not:
		text += "those requests bypass this " + p.Spec.GetAction().String() +
			" rule on Envoy. There, any client can bypass the rule by adding a port"
		severity = l.severityOnEnvoy(p, findingid.HostPort)
	default:
		text += "those requests are not excluded by notHosts (or notValues)"
		if p.isAllow() {
			text += ". On Envoy, any client can reach an excluded host by adding a port"
			severity = l.severityOnEnvoy(p, findingid.HostPort)
		}
	}
	text = fmt.Sprintf(text, strings.TrimLeft(bare[0], "*."), quoteList(bare))
	// A pattern can have only one wildcard, so ":*" cannot be appended.
	if i := slices.IndexFunc(bare, func(h string) bool { return strings.Contains(h, "*") }); i >= 0 {
		l.reportWithSeverity(severity, p, findingid.HostPort, field, text,
			fmt.Sprintf("also list each host with the ports that clients use, such as %q", bare[i]+":8080"))
		return
	}
	var with []string
	for _, h := range bare {
		with = append(with, h+":*")
	}
	l.proposeEdit(l.reportWithSeverity(severity, p, findingid.HostPort, field, text, "add "+quoteList(with)),
		p, field, with...)
}

// An equivalentURLPath is another spelling of a path that some servers treat as
// the same path.
type equivalentURLPath struct{ path, description string }

// examplePathSpellings returns variants of the path p to try, such as /admin/ and
// /admin;x for /admin. The evaluator says whether a backend may read them as p. Only
// the last segment is varied, because the earlier segments may have to match
// exactly.
func examplePathSpellings(p string) []equivalentURLPath {
	at := strings.LastIndexByte(strings.TrimSuffix(p, "/"), '/') + 1
	head, last := p[:at], p[at:]
	flipped := strings.ToUpper(last)
	if flipped == last {
		flipped = strings.ToLower(last)
	}
	out := []equivalentURLPath{
		{p + "/", "trailing slash"}, {head + "/" + last, "double slash"}, {head + "%2f" + last, "encoded slash"},
		{head + "x/..%2f" + last, "dot segment with an encoded slash"}, {head + ";/" + last, "path parameter"},
		{p + ";x", "trailing path parameter"},
		{head + flipped, "different case"},
	}
	if last != "" {
		out = append(out, equivalentURLPath{
			fmt.Sprintf("%s%%25%02X%s", head, last[0], last[1:]), "double-encoded character",
		})
	}
	return out
}

// checkPathBypass reports path spellings that bypass the paths of a DENY rule
// or the notPaths of an ALLOW rule. It does not check suffixes, such as *.php.
func (l *linter) checkPathBypass(p *lintedPolicy, t dnf.Constraint) {
	list, field := t.Values, t.FieldPath
	if p.isAllow() {
		list = t.NotValues
		field = t.NotValuesPath
	}
	if len(list) == 0 || (!p.isAllow() && !p.isDeny()) || t.Name != "paths" {
		return
	}
	// A request bypasses a DENY rule if it does not match the paths. It
	// bypasses notPaths in an ALLOW rule if it satisfies the whole constraint.
	if !p.isAllow() {
		t.NotValues = nil
	}
	matcher, err := dnf.CompileConstraints([]dnf.Constraint{t}, p.Namespace, l.dummyProxy())
	if err != nil {
		return // reported by checkIstiodAcceptsPolicies
	}
	unlisted, err := dnf.CompileConstraints([]dnf.Constraint{t.With(nil, list)}, p.Namespace, l.dummyProxy())
	if err != nil {
		return
	}
	var examples []string
	seen := map[string]bool{}
	for _, v := range list {
		literal := strings.NewReplacer("{*}", "x", "{**}", "x", "*", "x").Replace(strings.TrimSuffix(v, "*"))
		if !strings.HasPrefix(literal, "/") || literal == "/" {
			continue
		}
		r, err := newPathRequest(literal, l.pathNormalization)
		if err != nil || matcher.Match(r) == p.isAllow() || (p.isAllow() && l.anyRuleMatches(p, r)) {
			// Another check reports this value, or the path is open to all
			// clients anyway.
			continue
		}
		for _, s := range examplePathSpellings(literal) {
			r, err := newPathRequest(s.path, l.pathNormalization)
			if err != nil || matcher.Match(r) != p.isAllow() || seen[s.description] {
				continue
			}
			r.CheckReadings = true
			if !unlisted.Match(r) {
				seen[s.description] = true
				examples = append(examples, fmt.Sprintf("%s (%s)", s.path, s.description))
			}
		}
	}
	if len(examples) == 0 {
		return
	}
	severity := l.severityOnEnvoy(p, findingid.PathBypass)
	fix := "add a DENY rule for the HTTP ports whose notPaths lists the intended paths, so that every other form of a path is denied"
	if p.isAllow() {
		fix = "keep notPaths, and narrow the same operation to the paths that clients need"
	}
	if !l.pathNormalization.UnescapeSlashes {
		fix += ", or set MeshConfig.pathNormalization.normalization to DECODE_AND_MERGE_SLASHES and make sure that the backend parses paths strictly"
	} else {
		severity = Info // the remaining risk depends on the server
	}
	text := "these paths bypass the DENY rule, but a backend may treat them as the denied path: "
	if p.isAllow() {
		text = "these paths do not match notPaths and are allowed, but a backend may treat them as the excluded path: "
	}
	if len(p.targetRefs) > 0 && !p.targetsIngressGateway() {
		text = "with Envoy as the waypoint, " + text
		fix += "; gowaypoint denies these paths"
	}
	if severity != "" {
		l.reportWithSeverity(severity, p, findingid.PathBypass, field, text+strings.Join(examples, ", "), fix)
	}
}

// anyRuleMatches reports whether any rule of the policy p matches the request
// r. To check whether an ALLOW policy opens a request to all clients, pass a
// request without a client identity.
func (l *linter) anyRuleMatches(p *lintedPolicy, r *authz.Request) bool {
	return slices.ContainsFunc(p.expandedRules, func(a dnf.ExpandedRule) bool {
		m, err := a.CompileMatcher(l.dummyProxy())
		return err == nil && m.Match(r)
	})
}

func newPathRequest(path string, mode pathnorm.Options) (*authz.Request, error) {
	return (&query.Query{Method: "GET", Path: path}).ToAuthzRequest(mode)
}

// headerNamePattern matches a token as defined in RFC 9110, section 5.6.2.
var headerNamePattern = lazyregexp.New("^[!#$%&'*+.^_`|~0-9A-Za-z-]+$")

func (l *linter) checkHeaderName(p *lintedPolicy, t dnf.Constraint) {
	named, ok := strings.CutPrefix(t.Name, "request.headers[")
	if !ok {
		return
	}
	header := strings.TrimSuffix(named, "]")
	at := strings.TrimSuffix(strings.TrimSuffix(t.FieldPath, ".values"), ".notValues") + ".key"
	fields := map[string]string{":method": "methods", ":path": "paths", ":authority": "hosts", "host": "hosts"}
	lower := strings.ToLower(header)
	switch {
	case fields[lower] == "hosts":
		// Current releases treat it like that field.
	case fields[lower] != "":
		reason := map[string]string{
			":method": "this is a pseudo-header",
			":path":   "this is a pseudo-header, and its value includes the query string",
		}[lower]
		l.reportFinding(p, findingid.HeaderName, at, fmt.Sprintf("request.headers[%s]: %s", header, reason),
			"use to.operation."+fields[lower])
	case !headerNamePattern().MatchString(header):
		l.reportFinding(p, findingid.HeaderName, at,
			fmt.Sprintf("%q is not a valid header name, %s", header, p.unmatchableEffect()),
			"use only the name, as in request.headers[x-name]")
	}
}
