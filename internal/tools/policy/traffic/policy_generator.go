package traffic

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A PolicyGenerator collects observed traffic and generates policies that allow
// only that traffic.
type PolicyGenerator struct {
	// DefaultService is the destination of entries that do not identify one.
	DefaultService istio.Object
	// Mesh is optional. If it is set, each policy is written for the proxy that
	// will enforce it.
	Mesh *manifest.Set
	// MinOccurrencesToAllow is the number of times that a request must occur to
	// be allowed. If it is zero, [PolicyGenerator.CheckCallers] also fails for
	// a served request that no rule can allow.
	MinOccurrencesToAllow int
	// AllowAnyClient accepts rules for every client where a request has no client
	// identity. Otherwise, [PolicyGenerator.CheckIdentities] fails for them.
	AllowAnyClient bool
	// SkippedByReason counts, by reason, the requests for which no rule is
	// generated.
	SkippedByReason map[string]int
	// ClientIdentifiedByIP is true if a client's identity was derived from its
	// address.
	ClientIdentifiedByIP bool

	requestCounts           map[requestKey]int
	tooManyDistinctRequests bool // collapsing paths frees no more space
	merged                  mergedPaths
	// hasAnonymousRequest is true if an HTTP request was skipped because the log shows
	// that its client had no identity.
	hasAnonymousRequest bool
	// portsByDestination holds the ports that each client used, per
	// destination. Zero represents an unknown port.
	portsByDestination map[policyTarget]map[string][]uint16
	scrapePorts        map[policyTarget][]uint16
	// ambiguousPaths caches the costly results of rulePaths.
	ambiguousPaths map[ambiguousPath][]string

	routes *Attribution
	// routed holds the calls that may have come through a route. called has the
	// destinations that each client is known to have called.
	routed []routedCall
	called map[calledKey]bool
	// guessed holds the clients that a policy admits because of such a call.
	guessed map[istio.Object][]string
	// missingWaypoints holds the Services whose waypoint Mesh lacks, each with the
	// waypoints that it may use.
	missingWaypoints map[istio.Object][]istio.Object
	// forwarders holds, by Service, the waypoints that sent requests to its pods.
	forwarders map[istio.Object][]istio.Object
	// leftOut describes, by target, the first served request that no rule allows.
	leftOut map[policyTarget]error
	// reporters holds the kinds of proxies that logged requests to each destination.
	reporters map[istio.Object]reporterSet
}

// A policyTarget identifies what one generated policy protects: either a
// Service, for which the waypoint enforces the policy, or the Service's pods.
type policyTarget struct {
	istio.Object
	usesSelector bool
}

// A requestKey groups logged requests that have the same destination, client,
// method and path, so that they can be counted together.
type requestKey struct {
	destination policyTarget
	client      string // "" if the log has no identity
	method      string // "" for a connection, or if the request is unknown
	path        string // or the port of a connection; "" if neither is known
}

// isGRPC reports whether k may be a gRPC call, whose path names an operation. A number
// or a hash, as in POST /Orders/123, is no name of a method.
func (k requestKey) isGRPC() bool {
	if k.method != "POST" || !grpcPath().MatchString(k.path) {
		return false
	}
	name := k.path[strings.LastIndexByte(k.path, '/')+1:]
	isHash := isIDSegment(name) && strings.Trim(name, "0123456789abcdefABCDEF") == ""
	return !isHash && !unicode.IsDigit(rune(name[0]))
}

// maxRequestKeys limits the number of distinct combinations of destination,
// client, method and path that a PolicyGenerator counts. At the limit, the
// generator replaces path segments with wildcards more aggressively; see
// wildcardThresholdWhenFull.
const maxRequestKeys = 200_000

// The reasons for generating no rule for an entry. They are keys in the JSON
// output of "waypoint authz suggest", so their wording must not change.
const (
	skipReasonRequestRejected    = "the request was rejected or denied when it was logged (400, 401, 403, 404 or 405)"
	skipReasonNoService          = "the log does not identify a destination Service; specify it with --for"
	skipReasonNoIdentity         = "the client had no identity, so a rule for that client would allow all clients"
	skipReasonClientSideLog      = "the entry is from the client's proxy, which does not log its own identity; use the destination's log"
	skipInexpressible            = "the path, method or client cannot be expressed in a policy"
	skipReasonUnknownDestination = "the destination is an external host or a pod; pass its ServiceEntry, or its Service and workload, with -f"
	skipNoZtunnelIdentity        = "the log has no client identity, and ztunnel cannot enforce rules on methods and paths"
	skipReasonTooManyPaths       = "too many distinct paths"
	skipReasonEscapedSlash       = "only a wildcard matches a name with an escaped slash; " + keepSlashesAdvice
	skipReasonNoPodMetrics       = "no log shows all clients of the pods behind a waypoint, so they stay open; " +
		`to close them, pass ztunnel's metrics from "waypoint authz observe"`
)

// SkippedByCode is like pg.SkippedByReason, but its keys are short codes.
func (pg *PolicyGenerator) SkippedByCode() map[string]int {
	codes := map[string]string{
		skipReasonRequestRejected:    "rejected",
		skipReasonNoService:          "no-service",
		skipReasonNoIdentity:         "no-identity",
		skipReasonClientSideLog:      "client-side-log",
		skipInexpressible:            "not-expressible",
		skipReasonUnknownDestination: "unknown-destination",
		skipNoZtunnelIdentity:        "no-identity-at-ztunnel",
		skipReasonTooManyPaths:       "too-many-paths",
		skipReasonEscapedSlash:       "escaped-slash",
		skipReasonNoPodMetrics:       "no-pod-metrics",
	}
	out := map[string]int{}
	for reason, n := range pg.SkippedByReason {
		out[codes[reason]] = n
	}
	return out
}

// Add counts the logged request e as observed traffic that the generated
// policies should allow. If no rule can be generated for e, Add counts it in
// pg.SkippedByReason instead.
func (pg *PolicyGenerator) Add(e *LogEntry) {
	pg.ClientIdentifiedByIP = e.ResolveClient(pg.Mesh) || pg.ClientIdentifiedByIP
	service, ok := e.Destination(pg.Mesh)
	if !ok && e.ServiceHost == "" && e.destinationWorkload.Name == "" {
		service = pg.DefaultService
	}
	pg.recordForwarder(e, service)
	pg.recordReporter(e, service)
	if pg.Mesh != nil && !e.WasDenied && e.RequestCount > 0 && !e.atDestination {
		if service, ok = pg.calledDestination(e, service); !ok {
			return
		}
	}
	pg.addTo(e, service)
}

// addTo is like Add, for a request to the given destination.
func (pg *PolicyGenerator) addTo(e *LogEntry, service istio.Object) {
	if port := e.ScrapePort(pg.Mesh); port != 0 && !e.WasDenied {
		pg.addScrape(policyTarget{service, true}, port)
		return
	}
	if service.Kind == "Workload" && len(pg.findService(service).Selector) == 0 {
		service = istio.Object{} // no selector can name it
	}
	if reason := skipReason(e, service); reason != "" {
		pg.recordSkipped(reason, e.requestCount())
		return
	}
	pg.recordMissingWaypoint(e, service)
	to, port := pg.enforcementPoint(e, service)
	key := requestKey{destination: to, client: e.clientName()}
	switch {
	case !e.IsTCPConnection && e.RequestCount == 0 && !pg.usesZtunnel(to):
		path, _ := normalizePath(e.Path)
		key.method = e.Method
		key.path = wildcardMasked(path)
		if !key.isGRPC() {
			key.path = wildcardIDs(key.path)
		}
	case port != 0:
		key.path = strconv.Itoa(int(port))
	}
	if key.client == "nobody" && key.method != "" {
		if pg.AllowAnyClient {
			key.client = ""
		} else {
			pg.hasAnonymousRequest = true
		}
	}
	if reason := pg.inexpressibleReason(key, e); reason != "" {
		pg.recordLeftOut(to, reason, e)
		return
	}
	if pg.requestCounts == nil {
		pg.requestCounts = map[requestKey]int{}
		pg.portsByDestination = map[policyTarget]map[string][]uint16{}
	}
	if _, known := pg.requestCounts[key]; !known && len(pg.requestCounts) >= maxRequestKeys {
		if !pg.tooManyDistinctRequests {
			pg.requestCounts = pg.mergePaths(pg.requestCounts, wildcardThresholdWhenFull)
			// Collapsing again for every new entry would take quadratic time.
			pg.tooManyDistinctRequests = len(pg.requestCounts) > maxRequestKeys*3/4
		}
		if len(pg.requestCounts) >= maxRequestKeys {
			pg.recordLeftOut(to, skipReasonTooManyPaths, e)
			return
		}
	}
	pg.requestCounts[key] += e.requestCount()
	if pg.portsByDestination[to] == nil {
		pg.portsByDestination[to] = map[string][]uint16{}
	}
	ports := pg.portsByDestination[to][key.client]
	if i, found := slices.BinarySearch(ports, port); !found && key.method != "" {
		pg.portsByDestination[to][key.client] = slices.Insert(ports, i, port)
	}
}

// skipReason returns the reason why e does not call for a rule, or "" if it does.
func skipReason(e *LogEntry, service istio.Object) string {
	switch {
	case e.WasDenied || slices.Contains([]int{400, 401, 403, 404, 405}, e.Status):
		return skipReasonRequestRejected
	case service.Name == "" && (e.ServiceHost != "" || e.destinationWorkload.Name != ""):
		return skipReasonUnknownDestination
	case service.Name == "":
		return skipReasonNoService
	case e.identityNotLogged:
		return skipReasonClientSideLog
	}
	return ""
}

// inexpressibleReason returns the reason why no rule can allow e, which has the given
// key, or "" if one can.
func (pg *PolicyGenerator) inexpressibleReason(key requestKey, e *LogEntry) string {
	path, isValid := normalizePath(e.Path)
	isLiteral := isValid && isLiteralPolicyPath(path) && isLiteralPolicyPath(key.method)
	switch {
	case key.client == "" && pg.usesZtunnel(key.destination):
		return skipNoZtunnelIdentity
	case key.client == "nobody", key == requestKey{destination: key.destination}:
		return skipReasonNoIdentity
	case key.client != "" && !isLiteralPolicyPath(key.client), key.method != "" && !isLiteral:
		return skipInexpressible
	case hasEmailAddress(key.path): // It is the only segment, for which a wildcard would allow too much.
		return skipInexpressible
	case key.method != "" && pg.rulePaths(key) == nil:
		if pg.pathsFor(ambiguousPath{key.path, true}) != nil {
			return skipReasonEscapedSlash
		}
		return skipInexpressible
	}
	return ""
}

func (pg *PolicyGenerator) recordSkipped(reason string, count int) {
	if pg.SkippedByReason == nil {
		pg.SkippedByReason = map[string]int{}
	}
	pg.SkippedByReason[reason] += count
}

// isLiteralPolicyPath reports whether path is matched literally in a policy,
// both by itself and within a path template. It accepts only the literal
// characters of Envoy's uri_template.
func isLiteralPolicyPath(path string) bool {
	return path != "" && !strings.ContainsFunc(path, func(c rune) bool {
		return (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') &&
			!strings.ContainsRune("/-._~%!$&'()+,;:@=", c)
	})
}

// A GeneratedPolicy is a generated AuthorizationPolicy that allows the observed
// traffic to one Service.
type GeneratedPolicy struct {
	Service               istio.Object    `json:"-"`
	ProtectedResourceName string          `json:"for"`
	RequestCount          int             `json:"requests"`
	Rules                 []GeneratedRule `json:"rules"`
	// Name is the name of the AuthorizationPolicy.
	Name string `json:"name"`
	// UsesWorkloadSelector is true if the policy selects the Service's pods
	// instead of being enforced at its waypoint.
	UsesWorkloadSelector bool `json:"pods,omitempty"`
	// Selector holds the labels of the Service's pods, if the mesh is known.
	Selector map[string]string `json:"selector,omitempty"`
	// EnforcedByZtunnel is true if ztunnel enforces the policy, which therefore
	// has no HTTP conditions.
	EnforcedByZtunnel bool `json:"ztunnel,omitempty"`
	// WaypointIdentity is the identity of the Service's waypoint, which a
	// policy for the pods admits. The policy's other rules are for clients that
	// bypass the waypoint.
	WaypointIdentity string `json:"waypoint,omitempty"`
	// LeavesPodsUnprotected is true if the policy is enforced at a waypoint and
	// the pods have no ALLOW policy. A generated one needs the Service in the
	// input, and metrics from its pods.
	LeavesPodsUnprotected bool `json:"podsOpen,omitempty"`
	// RareRequestsNotAllowed lists the infrequent requests that the rules do
	// not allow, and AllowedRareRequests lists those that they do.
	RareRequestsNotAllowed []ObservedRequest `json:"rare,omitempty"`
	AllowedRareRequests    []ObservedRequest `json:"rareAllowed,omitempty"`
	// GuessedClients lists the clients that may have called another Service, whose
	// route leads to the same backend.
	GuessedClients []string `json:"guessed,omitempty"`
	// Replaces and Overlaps name the enforced ALLOW policies of the same proxy, as
	// NAMESPACE/NAME. Those in Overlaps apply to other destinations too.
	Replaces []string `json:"replaces,omitempty"`
	Overlaps []string `json:"overlaps,omitempty"`
	// KeptRules, if not nil, is written instead of Rules. It holds the rules of those
	// policies, limited to the clients in Rules, in the JSON form of Istio's API.
	KeptRules []json.RawMessage `json:"keptRules,omitzero"`
	// DryRun adds the istio.io/dry-run annotation.
	DryRun bool `json:"dryRun,omitempty"`
}

// A GeneratedRule allows a group of clients to perform the same operations.
type GeneratedRule struct {
	// Principals lists the clients. It is empty if the log has no identities.
	Principals   []string              `json:"principals,omitempty"`
	Operations   []PolicyRuleOperation `json:"operations"`
	RequestCount int                   `json:"requests"`
	// Scrape is true for a rule that opens a metrics port to every client.
	Scrape bool `json:"scrape,omitempty"`
}

// A PolicyRuleOperation is a set of methods on a set of paths or, for non-HTTP
// connections, a set of ports.
type PolicyRuleOperation struct {
	Methods              []string `json:"methods,omitempty"`
	Paths                []string `json:"paths,omitempty"`
	NotPaths             []string `json:"notPaths,omitempty"`
	Ports                []string `json:"ports,omitempty"`
	ObservedRequestCount int      `json:"requests"`
}

// An ObservedRequest is one kind of request in the log, together with its
// number of occurrences.
type ObservedRequest struct {
	Client string `json:"client,omitempty"`
	Method string `json:"method,omitempty"`
	Path   string `json:"path"` // the port, for a connection
	Count  int    `json:"requests"`
}

// Policies returns the generated policies, sorted by Service.
func (pg *PolicyGenerator) Policies() []GeneratedPolicy {
	pg.addRoutedCalls()
	all := map[policyTarget]map[requestKey]int{}
	for to := range pg.scrapePorts {
		all[to] = map[requestKey]int{}
	}
	for k, n := range pg.mergePaths(pg.requestCounts, maxSegmentValues) {
		if all[k.destination] == nil {
			all[k.destination] = map[requestKey]int{}
		}
		all[k.destination][k] = n
	}
	pg.skipPodsWithoutMetrics(all)
	pg.addWorkloadWaypoints(all)
	services := map[string]istio.Object{}
	for to := range all {
		services[manifest.ObjectName(to.Object)] = to.Object
	}
	var out []GeneratedPolicy
	for _, name := range slices.Sorted(maps.Keys(services)) {
		out = append(out, pg.policiesFor(services[name], all)...)
	}
	for i := range out {
		pg.relateToExisting(&out[i])
	}
	return out
}

// newGeneratedPolicy returns a policy without rules for the given target.
func newGeneratedPolicy(to policyTarget) *GeneratedPolicy {
	return &GeneratedPolicy{
		Service:               to.Object,
		ProtectedResourceName: manifest.ObjectName(to.Object),
		UsesWorkloadSelector:  to.usesSelector,
	}
}

func (pg *PolicyGenerator) buildPolicy(to policyTarget, all map[requestKey]int) GeneratedPolicy {
	p := *newGeneratedPolicy(to)
	for _, n := range all {
		p.RequestCount += n
	}
	least := pg.MinOccurrencesToAllow
	omitsRare := least > 1
	if !omitsRare && p.RequestCount >= 30 {
		least = max(3, min(p.RequestCount/1000, 10))
	}
	clients := map[string]map[requestKey]int{}
	for _, k := range slices.SortedFunc(maps.Keys(all), compareRequestKeys) {
		if all[k] < least {
			// A rare request may be from a monthly job, so only the user can omit it.
			e := ObservedRequest{k.client, k.method, k.path, all[k]}
			if omitsRare {
				p.RareRequestsNotAllowed = append(p.RareRequestsNotAllowed, e)
				continue
			}
			p.AllowedRareRequests = append(p.AllowedRareRequests, e)
		}
		if clients[k.client] == nil {
			clients[k.client] = map[requestKey]int{}
		}
		clients[k.client][k] = all[k]
	}
	slices.SortStableFunc(p.RareRequestsNotAllowed, func(a, b ObservedRequest) int {
		return cmp.Compare(b.Count, a.Count)
	})
	literal := groupByWildcard(pg.withRulePaths(all))
	restrictPorts := pg.hasSeveralPorts(to)
	rules := map[string]*GeneratedRule{}
	var order []*GeneratedRule
	for _, client := range slices.Sorted(maps.Keys(clients)) {
		r := GeneratedRule{Operations: []PolicyRuleOperation{}}
		// Otherwise, the client may send anything.
		if clients[client][requestKey{destination: to, client: client}] == 0 {
			wasMerged := func(path string) bool { return pg.merged.has(to, client, path) }
			r.Operations = buildOperations(pg.withRulePaths(clients[client]), literal, wasMerged)
		}
		for i := range r.Operations {
			if op := &r.Operations[i]; len(op.Methods) > 0 && restrictPorts {
				op.Ports = formatPorts(pg.portsByDestination[to][client])
			}
		}
		key := ""
		for _, op := range r.Operations {
			key += strings.Join(op.Methods, " ") + "\n" + strings.Join(op.Paths, " ") + "\n" +
				strings.Join(op.NotPaths, " ") + "\n" + strings.Join(op.Ports, " ") + "\n\n"
		}
		if client == "" {
			key = "everybody " + key
		}
		known := rules[key]
		if known == nil {
			known = &r
			rules[key] = known
			order = append(order, known)
		} else {
			for i := range r.Operations {
				known.Operations[i].ObservedRequestCount += r.Operations[i].ObservedRequestCount
			}
		}
		for _, n := range clients[client] {
			known.RequestCount += n
		}
		if client != "" {
			known.Principals = append(known.Principals, client)
		}
	}
	for _, r := range order {
		p.Rules = append(p.Rules, *r)
	}
	return p
}

func compareRequestKeys(a, b requestKey) int {
	return cmp.Or(cmp.Compare(a.client, b.client), cmp.Compare(a.path, b.path), cmp.Compare(a.method, b.method))
}

// groupByWildcard finds the overlaps between wildcard paths and exact paths in
// the logged requests. For example, if the requests include /users/{*} and
// /users/admin, the result maps "/users/{*}" to ["/users/admin"].
func groupByWildcard(all map[requestKey]int) map[string][]string {
	found := map[string]bool{}
	var wide pathTemplateTrie
	for k := range all {
		wide.add(k.path)
		if k.method != "" && !strings.Contains(k.path, segmentWildcard) {
			found[k.path] = true
		}
	}
	out := map[string][]string{}
	for _, path := range slices.Sorted(maps.Keys(found)) {
		for _, template := range wide.templatesMatchingPath(path) {
			out[template] = append(out[template], path)
		}
	}
	return out
}

// buildOperations converts one client's logged requests to the "to" operations
// of a policy rule. Paths that were requested with the same methods share one
// operation.
//
// literal maps each wildcard path to the exact paths that it overlaps, such as
// /users/{*} to /users/admin. Such an exact path is added to the operation's
// notPaths, unless this client also requested it. wasMerged reports whether the
// client requested a path for which counts has a wildcard.
func buildOperations(
	counts map[requestKey]int, literal map[string][]string, wasMerged func(path string) bool,
) []PolicyRuleOperation {
	methods, count := map[string][]string{}, map[string]int{}
	var out []PolicyRuleOperation
	ports := PolicyRuleOperation{}
	for _, k := range slices.SortedFunc(maps.Keys(counts), compareRequestKeys) {
		if k.method == "" {
			ports.Ports = append(ports.Ports, k.path)
			ports.ObservedRequestCount += counts[k]
			continue
		}
		methods[k.path] = append(methods[k.path], k.method)
		count[k.path] += counts[k]
	}
	paths := slices.Sorted(maps.Keys(methods))
	var own pathTemplateTrie
	for _, path := range paths {
		own.add(path)
	}
	notPaths := map[string][]string{}
	for _, path := range paths {
		for _, l := range literal[path] {
			if methods[l] == nil && !wasMerged(l) {
				notPaths[path] = append(notPaths[path], l)
			}
		}
	}
	// Omit literal paths that a wildcard path of the same client already allows.
	// A wildcard does not allow every reading of an odd path, and its notPaths
	// also exclude their other spellings.
	omitted := map[string]bool{}
	for _, path := range paths {
		if strings.Contains(path, segmentWildcard) || pathnorm.SpellingOf(path) == pathnorm.Complex {
			continue
		}
		for _, other := range own.templatesMatchingPath(path) {
			if slices.Equal(methods[path], methods[other]) && notPaths[other] == nil {
				count[other] += count[path]
				omitted[path] = true
				break
			}
		}
	}
	byMethods := map[string]int{}
	for _, path := range paths {
		if omitted[path] {
			continue
		}
		not := notPaths[path]
		key := strings.Join(methods[path], " ") + "\n" + strings.Join(not, " ")
		i, ok := byMethods[key]
		if !ok {
			i = len(out)
			byMethods[key] = i
			out = append(out, PolicyRuleOperation{Methods: methods[path], NotPaths: not})
		}
		out[i].Paths, out[i].ObservedRequestCount = append(out[i].Paths, path), out[i].ObservedRequestCount+count[path]
	}
	if len(ports.Ports) > 0 {
		out = append(out, ports)
	}
	return out
}

func isSubset(some, all []string) bool {
	return !slices.ContainsFunc(some, func(s string) bool { return !slices.Contains(all, s) })
}
