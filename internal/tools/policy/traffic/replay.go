package traffic

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A Decision is the outcome that policies would produce for a logged request.
type Decision string

// The possible decisions.
const (
	Allowed Decision = "ALLOWED"
	Denied  Decision = "DENIED"
	Unknown Decision = "UNKNOWN" // depends on attributes the log lacks, or on an extension provider
)

// A ReplayResult is the decision for a log entry, together with the rule that
// made it.
type ReplayResult struct {
	Decision Decision
	// DecidedBy is the deciding rule, such as "shop/read rules[0]". It is empty
	// if no rule matches.
	DecidedBy string
	// Explain returns the reason for a denial, or the attributes that an
	// Unknown decision depends on. It is nil if the request is allowed. It must
	// be called while the entry is still valid.
	Explain func() string
	// ExtAuthzProvider is the extension provider that must also allow the
	// request, or "" if there is none.
	ExtAuthzProvider string
	// OnGowaypoint is set if the waypoint runs Envoy, and gowaypoint would or might decide
	// otherwise.
	OnGowaypoint *Change

	// providers has the extension providers that the proxies on any path may ask.
	providers []string
	// bestCase has the proxies on the request's paths. It is nil for [Replayer.DecideAt].
	bestCase *proxypath.AuthzResultsByPath
	// remedies, if not nil, says how the user can settle an unknown decision.
	remedies func() []string
	// lacksFact is true if the decision is unknown because of the manifests, not the log.
	lacksFact bool
	// withoutWaypoint is the destination if one of the evaluated paths to it has
	// no waypoint.
	withoutWaypoint istio.Object
}

// A Replayer evaluates log entries against policies, as all proxies on each
// request's path would.
type Replayer struct {
	Manifests *manifest.Set
	// TargetOptions selects the target. Its TargetName field is needed for
	// entries that do not identify their destination.
	TargetOptions  manifest.TargetOptions
	DefaultPodMode istio.Mode // used if the input does not specify one
	PathOptions    pathnorm.Options
	// PreviewsSwitch fills in [ReplayResult.OnGowaypoint].
	PreviewsSwitch bool
	// AssumptionNotes describes the assumptions that were made during
	// evaluation.
	AssumptionNotes []string

	evaluators map[AttributeSet]*incompleteLogEvaluator
	routes     *Attribution       // made on demand
	masked     *maskedPathChecker // made on demand
}

// An incompleteLogEvaluator evaluates logged requests for the worst and the
// best case. This is necessary because a log may lack attributes that policies
// test, such as a header. The strict evaluator assumes that each such test
// leads toward denying the request. The permissive evaluator assumes that it
// leads toward allowing the request.
type incompleteLogEvaluator struct {
	strict, permissive *proxypath.Evaluator
	// Unknown attributes the proxy's policies use.
	missingAttributes func(*proxypath.Proxy) AttributeSet

	logged    AttributeSet
	previewed map[*proxypath.Proxy]*proxypath.RuleSearch // filled on demand
}

// maxCachedProxies is the maximum number of proxies in a Replayer's cache,
// which saves work across log entries. The limit is needed because a log can
// mention more Services and clients than fit in memory.
const maxCachedProxies = 10_000

// WithManifests returns a Replayer for set that has the options of r, but previews no switch.
func (r *Replayer) WithManifests(set *manifest.Set) *Replayer {
	return &Replayer{
		Manifests:      set,
		TargetOptions:  r.TargetOptions,
		DefaultPodMode: r.DefaultPodMode,
		PathOptions:    r.PathOptions,
	}
}

// MayMatchServiceFilter reports whether the log entry e may be a request to the
// destination selected by r.TargetOptions. It returns false if the log shows
// that another Service was called.
func (r *Replayer) MayMatchServiceFilter(e *LogEntry) bool {
	if r.TargetOptions.TargetName == "" || e.ServiceHost == "" {
		return true
	}
	o, known := e.ServiceObject()
	chosen, err := manifest.ParseObjectInNamespace(r.TargetOptions.TargetName, r.TargetOptions.Namespace)
	port := e.Port
	if e.atDestination && e.dialedPort != 0 { // the log has the pod's port
		port = r.Manifests.ServicePort(chosen, e.dialedPort)
	}
	switch d, _ := istioname.ParseDestination(r.TargetOptions.TargetName); {
	case d.Port != 0 && port != 0 && d.Port != port:
		return false
	case d.Host == e.ServiceHost, d.Host != "" && err != nil: // as for a ServiceEntry
		return d.Host == e.ServiceHost
	case err == nil && chosen.Kind == "Service":
		return known && chosen == o
	case err == nil && chosen.Kind == "ServiceEntry":
		return !known
	}
	// A Gateway or workload can serve several Services.
	return true
}

// Decide returns the decision that the policies would make for the logged
// request e. It returns an error if the policies are invalid or the request's
// destination is unknown.
//
// A policy may test an attribute that the log does not contain, such as a
// header. Decide therefore evaluates both the best case and the worst case for
// the missing attributes. If the two disagree, the decision is [Unknown].
func (r *Replayer) Decide(e *LogEntry) (ReplayResult, error) {
	return r.decideThrough(r.TargetOptions.Waypoint, e)
}

// decideAsLogged is like decideThrough, but takes a masked path for the real one.
func (r *Replayer) decideAsLogged(waypoint string, e *LogEntry) (ReplayResult, error) {
	if e.ResolveClient(r.Manifests) {
		r.addNote(ClientIdentifiedByIPWarning)
	}
	o, known := e.Target(r.Manifests)
	options := proxypath.Options{
		AssumeEnforced: true,
		TargetOptions:  r.TargetOptions,
		DefaultPodMode: r.DefaultPodMode,
		SkipNameCheck:  r.TargetOptions.TargetName == "",
	}
	options.Waypoint = waypoint
	// A call to a pod's address does not pass the waypoint of the chosen Service.
	bypasses := o.Kind == "Workload" && e.Workload(r.Manifests) != nil &&
		r.isTarget(OwnerOf(r.Manifests, e.Workload(r.Manifests)))
	if (r.TargetOptions.TargetName == "" && known) || bypasses {
		options.TargetName = manifest.ObjectName(o)
	}
	if options.TargetName == "" && e.ServiceHost != "" {
		return ReplayResult{}, errors.New(
			"the destination is not a Service; add its ServiceEntry to the input, or specify the target with --for")
	}
	q := r.requestAsSentByClient(e, options.TargetName)
	options.TCP = q.IsTCPConnection
	// Only ztunnel's log proves plaintext. Other logs and metrics can lack the
	// identity of a client that has one.
	options.Anonymous = e.atDestination && e.protocolUnknown && e.RequestCount == 0
	options.ClientMayBeWaypoint = e.atDestination && e.Logged&Identity != 0
	j := r.evaluatorFor(e.Logged | resolvedAddresses)
	out, worst, best, err := j.decideRequest(options, q)
	if wrong := (manifest.Errors)(nil); err != nil && options.TargetName == "" && !errors.As(err, &wrong) {
		return ReplayResult{}, errors.New("the log does not identify the destination Service; specify it with --for")
	}
	if err != nil {
		return ReplayResult{}, err
	}
	r.noteAssumptions(worst.Result, options)
	if r.PreviewsSwitch {
		err = j.previewSwitch(&out, &best, options, q)
	}
	if slices.ContainsFunc(worst.Result.Paths, SkipsWaypoint) {
		out.withoutWaypoint = worst.Result.Destination
	}
	return out, err
}

// noteAssumptions records what a, the result for the given options, takes for granted.
func (r *Replayer) noteAssumptions(a *proxypath.AuthzResultsByPath, options proxypath.Options) {
	if options.TargetName == "" {
		r.addNote("log entries without a destination Service are evaluated against the policies' only target, " +
			manifest.ObjectName(a.Destination))
	}
	for _, note := range a.AssumptionNotes {
		r.addNote(note)
	}
	for i, results := range a.Results {
		// The connection is from the waypoint, which evaluated a client that this log does not identify.
		if len(results) < len(a.Paths[i].Proxies) {
			r.addNote("connections from a waypoint to the pods are evaluated only against the pods' policies; " +
				"replay the waypoint's own log to check its policies")
		}
	}
}

// CheckReadable returns an error if a cluster's policies that may decide e were not read.
func (r *Replayer) CheckReadable(e *LogEntry) error {
	if !r.Manifests.HasCluster() {
		return nil
	}
	to, known := e.Target(r.Manifests)
	if !known {
		to, _ = r.Manifests.ChooseTarget(r.TargetOptions) // Decide reports the error
	}
	if unread := r.Manifests.UnreadPolicyNamespaces(to); len(unread) > 0 && to.Namespace != "" {
		return errors.New("the policies in namespace " + strings.Join(unread, ", ") + " could not be read; use an account that may list them")
	}
	return nil
}

// NoteRoutes adds a note for each route that may have sent the calls of e from another
// Service. Metrics name only the backend, so [Replayer.Decide] skips that Service's policies.
func (r *Replayer) NoteRoutes(e *LogEntry) {
	if !e.mayBeRouted || e.ServiceHost == "" {
		return
	}
	to, _ := e.Destination(r.Manifests)
	to.Group = ""
	routes := r.attribution().routesTo
	for _, route := range slices.Concat(routes[to], routes[istio.Object{}]) {
		r.addNote("calls that " + route + " sends to another Service are evaluated there, " +
			`without the policies of the Service that was called; use "waypoint authz ready" to check those`)
	}
}

func (r *Replayer) attribution() *Attribution {
	if r.routes == nil {
		r.routes = NewAttribution(r.Manifests)
	}
	return r.routes
}

// isTarget reports whether r.TargetOptions names o, in any form.
func (r *Replayer) isTarget(o istio.Object) bool {
	name := r.TargetOptions.TargetName
	chosen, err := manifest.ParseObjectInNamespace(name, r.TargetOptions.Namespace)
	return (err == nil && chosen == o) || name == manifest.ObjectName(o)
}

// DecideAt is like Decide, but evaluates e at one proxy, which sees e's client. If that
// is a waypoint whose proxy is not known, it decides as the stricter gowaypoint.
func (r *Replayer) DecideAt(proxy *proxypath.Proxy, e *LogEntry) (ReplayResult, error) {
	q := r.requestAsSentByClient(e, "")
	q.Prediction = query.GowaypointUnlessShown
	j := r.evaluatorFor(e.Logged)
	strict, err := j.strict.EvaluateAt(proxy, q)
	if err != nil {
		return ReplayResult{}, err
	}
	permissive, err := j.permissive.EvaluateAt(proxy, q)
	if err != nil {
		return ReplayResult{}, err
	}
	return j.mergeResults([]proxypath.ProxyResult{strict}, []proxypath.ProxyResult{permissive}), nil
}

// requestAsSentByClient reconstructs the client's original request from the log
// entry e. It corrects two differences. Sidecars and ztunnel log the pod's
// port, which is mapped back to the Service port. ztunnel also logs all traffic
// as TCP, even if it is HTTP.
func (r *Replayer) requestAsSentByClient(e *LogEntry, called string) query.Query {
	q := e.Query
	q.IsTCPConnection = q.IsTCPConnection && !e.protocolUnknown
	q.RemoteIPIsClaimed = true
	if e.RequestCount > 0 && !q.IsTCPConnection {
		// Placeholders: e.Logged says that both are unknown.
		q.Method = "GET"
		q.Path = "/"
	}
	if e.atDestination && e.dialedPort != 0 {
		o, _ := manifest.ParseObjectInNamespace(called,
			r.TargetOptions.Namespace) //nolint:errcheck // only a Service has ports to map
		q.Port = cmp.Or(r.Manifests.ServicePort(o, e.dialedPort), e.dialedPort)
	}
	return q
}

func (r *Replayer) addNote(text string) {
	if len(r.AssumptionNotes) < 20 && !slices.Contains(r.AssumptionNotes, text) {
		r.AssumptionNotes = append(r.AssumptionNotes, text)
	}
}

// evaluatorFor returns two policy evaluators for log entries that contain only
// the request attributes in loggedFields. Where a policy tests a missing
// attribute, one evaluator assumes the result that favors denying the request,
// and the other the result that favors allowing it.
func (r *Replayer) evaluatorFor(loggedFields AttributeSet) *incompleteLogEvaluator {
	if e := r.evaluators[loggedFields]; e != nil {
		return e
	}
	with := func(unknownMatches func(policyAction) bool) *proxypath.Evaluator {
		return &proxypath.Evaluator{
			Manifests:          r.Manifests,
			Normalization:      r.PathOptions,
			SkipAuthentication: true,
			SkipSwitch:         true,
			TransformPolicies: func(proxy *proxypath.Proxy, policies []istio.Policy) []istio.Policy {
				out, _ := dropUnlogged(policies, knownAttributes(proxy, loggedFields), unknownMatches)
				return out
			},
		}
	}
	known := map[*proxypath.Proxy]AttributeSet{}
	j := &incompleteLogEvaluator{strict: with(matchFavorsDenyingRequest),
		permissive: with(matchFavorsAllowingRequest),
		logged:     loggedFields,
		missingAttributes: func(proxy *proxypath.Proxy) AttributeSet {
			missing, ok := known[proxy]
			if !ok {
				_, missing = dropUnlogged(r.Manifests.PoliciesFor(&proxy.Target.Target),
					knownAttributes(proxy, loggedFields), matchFavorsDenyingRequest)
				if len(known) < maxCachedProxies {
					known[proxy] = missing
				}
			}
			return missing
		}}
	if r.evaluators == nil {
		r.evaluators = map[AttributeSet]*incompleteLogEvaluator{}
	}
	r.evaluators[loggedFields] = j
	return j
}

// knownAttributes returns the request attributes that do not have to be guessed
// when a log entry is evaluated at the proxy p. These are the attributes in
// loggedFields, and those that p cannot see and that therefore do not matter,
// such as the path at a ztunnel. The port counts as known only if p.Port is
// set.
func knownAttributes(p *proxypath.Proxy, loggedFields AttributeSet) AttributeSet {
	if p.Port != 0 {
		loggedFields |= Port
	} else {
		loggedFields &^= Port
	}
	// The proxy cannot see these attributes, so their values do not matter.
	if p.Target.TCP || p.Enforcer == istio.ByZtunnel {
		loggedFields |= Method | Path | Host | UserAgent
	}
	if p.Enforcer == istio.ByZtunnel {
		loggedFields |= RemoteIP | SNI | attributeNeverLogged
	}
	if p.ReceivesPlaintext {
		loggedFields |= Identity
	}
	if p.WaypointIdentity != "" {
		loggedFields = loggedFields&^SourceIP | Identity
	}
	if loggedFields&resolvedAddresses != 0 {
		loggedFields |= DestinationIP
	} else if p.Enforcer != istio.ByWaypoint {
		loggedFields &^= DestinationIP
	}
	return loggedFields
}

// decideRequest returns the decision for q, with its worst and its best case.
func (e *incompleteLogEvaluator) decideRequest(
	options proxypath.Options, q query.Query,
) (out ReplayResult, worst, best proxypath.Resolution, err error) {
	if worst, err = e.strict.Resolve(options, q, nil); err != nil {
		return out, worst, best, err
	}
	best = worst
	decision, _ := worst.Result.PolicyDecision()
	isAllowed := decision == proxypath.Allow && worst.Doubt == nil
	if !isAllowed && e.mayLackAttribute(&q, worst.Result) {
		if best, err = e.permissive.Resolve(options, q, nil); err != nil {
			return out, worst, best, err
		}
	}

	out, err = e.decide(&worst, &best, options)
	out.bestCase = best.Result
	return out, worst, best, err
}

// mayLackAttribute reports whether a policy for q may test an attribute that the log lacks.
// a is the result for q.
func (e *incompleteLogEvaluator) mayLackAttribute(q *query.Query, a *proxypath.AuthzResultsByPath) bool {
	if q.Port == 0 || q.Host == "" { // Their values may lead to other proxies than those in a.
		return true
	}
	lacksAttribute := func(r proxypath.ProxyResult) bool { return e.missingAttributes(r.Proxy) != 0 }
	return slices.ContainsFunc(a.Results, func(results []proxypath.ProxyResult) bool {
		return slices.ContainsFunc(results, lacksAttribute)
	})
}

// decide returns the decision for a request, given its worst and its best case.
func (e *incompleteLogEvaluator) decide(
	worst, best *proxypath.Resolution, options proxypath.Options,
) (ReplayResult, error) {
	worstDecision, _ := worst.Result.PolicyDecision()
	isAllowed := worstDecision == proxypath.Allow || worstDecision == proxypath.DelegateToProvider
	if isAllowed && worst.Doubt == nil {
		return e.mergePaths(worst.Result, worst.Result), nil
	}
	bestDecision, _ := best.Result.PolicyDecision()
	if bestDecision == proxypath.Deny && best.Doubt == nil {
		return e.mergePaths(best.Result, best.Result), nil
	}
	if best.Doubt != nil {
		return undecidedBecauseOf(best.Doubt), nil
	}
	// The same request takes the same routes in both.
	strict := worst.Result
	if worst.AddsFacts || best.AddsFacts {
		var err error
		if strict, err = e.strict.Evaluate(options, &best.Query); err != nil {
			return ReplayResult{}, err
		}
	}
	out := e.mergePaths(strict, best.Result)
	if out.Decision != Unknown && worst.Doubt != nil {
		return undecidedBecauseOf(worst.Doubt), nil
	}
	return out, nil
}

// logOperators holds the operators with which a log shows the facts of a request.
var logOperators = proxypath.Means{
	Fields: map[proxypath.Fact]string{
		proxypath.Host:               "add %REQ(:AUTHORITY)% to the log's format",
		proxypath.ClientAddress:      "add %DOWNSTREAM_DIRECT_REMOTE_ADDRESS% to the log's format",
		proxypath.DestinationAddress: "add %DOWNSTREAM_LOCAL_ADDRESS% to the log's format",
		proxypath.Port:               "add %UPSTREAM_CLUSTER% to the log's format",
		proxypath.ClientRole:         "add %FILTER_STATE(io.istio.peer_principal:PLAIN)% to the log's format",
	},
	CanReadCluster: true,
}

// undecidedBecauseOf returns the result for a request whose decision is in doubt.
func undecidedBecauseOf(d *proxypath.Doubt) ReplayResult {
	return ReplayResult{
		Decision: Unknown,
		Explain: func() string {
			if d.Guess != nil {
				return "waypoint that the " + d.Guess.Service.Kind + " uses"
			}
			return strings.TrimPrefix(d.Subject(), "the ")
		},
		remedies:  func() []string { return d.Remedies(logOperators) },
		lacksFact: true,
	}
}

// undecidedBecauseOfInput returns the result for a request whose decision depends on
// subject, which no log shows.
func undecidedBecauseOfInput(subject string) ReplayResult {
	return ReplayResult{Decision: Unknown, Explain: constantStringFunc(subject), lacksFact: true}
}

// mergePaths is like mergeResults for all paths that a request may take.
func (e *incompleteLogEvaluator) mergePaths(strict, permissive *proxypath.AuthzResultsByPath) ReplayResult {
	var out ReplayResult
	for i := range permissive.Results {
		other := e.mergeResults(strict.Results[i], permissive.Results[i])
		if i == 0 {
			out = other
		} else if other.Decision != out.Decision {
			out = undecidedBetween(&permissive.Paths[0], &permissive.Paths[i], permissive.VariesOnlyByPod)
			break
		}
		out.ExtAuthzProvider = cmp.Or(out.ExtAuthzProvider, other.ExtAuthzProvider)
		out.addProviders(other.providers...)
	}
	return out
}

// undecidedBetween returns the result for a request whose decision differs between the
// paths a and b.
func undecidedBetween(a, b *proxypath.ProxySequence, variesOnlyByPod bool) ReplayResult {
	return ReplayResult{Decision: Unknown, lacksFact: true, Explain: func() string {
		choice := "whether " + a.AppliesWhenText + ", or " + b.AppliesWhenText
		switch {
		case variesOnlyByPod:
			return "backend: " + choice
		case a.DiffersInPodMode(b):
			return "data plane mode of the pods (sidecar or ambient), which the manifests do not show"
		}
		return "cluster's setup, which the manifests do not show: " + choice + "; add those objects to the input"
	}}
}

func (r *ReplayResult) addProviders(providers ...string) {
	for _, provider := range providers {
		if !slices.Contains(r.providers, provider) {
			r.providers = append(r.providers, provider)
		}
	}
}

// mergeResults derives one decision from the worst-case and best-case
// evaluations of a logged request. In strictResult, attributes missing from the
// log were assumed to lead toward denial. In permissiveResult, they were
// assumed to lead toward allowing the request. Each slice has one element per
// proxy on the request's route. If the two evaluations disagree, the decision
// is Unknown.
func (e *incompleteLogEvaluator) mergeResults(strictResult, permissiveResult []proxypath.ProxyResult) ReplayResult {
	out := ReplayResult{Decision: Allowed}
	var open AttributeSet
	for i := range permissiveResult {
		r, b := &strictResult[i], &permissiveResult[i]
		if b.RejectReason != "" {
			return ReplayResult{Decision: Denied, Explain: constantStringFunc(b.RejectReason)}
		}
		v := &r.Verdict
		switch {
		case v.Allowed:
			if out.DecidedBy == "" {
				out.DecidedBy = reasontext.RuleName(v.Policy, v.Source)
			}
			if v.Custom != nil {
				out.ExtAuthzProvider = v.Custom.Source.Provider
				out.addProviders(out.ExtAuthzProvider)
			}
		case !b.Verdict.Allowed:
			return ReplayResult{
				Decision:  Denied,
				DecidedBy: reasontext.RuleName(b.Verdict.Policy, b.Verdict.Source),
				Explain:   func() string { return messagePrefixForProxy(b.Proxy) + b.ExplainDenial() },
			}
		default:
			open |= e.missingAttributes(b.Proxy)
		}
	}
	if open != 0 {
		return ReplayResult{Decision: Unknown, Explain: open.String}
	}
	return out
}

func constantStringFunc(s string) func() string { return func() string { return s } }

func messagePrefixForProxy(p *proxypath.Proxy) string {
	if p.Enforcer == istio.ByWaypoint {
		return ""
	}
	return p.String() + ": "
}

// Validate reports errors in the policies and in the choice of target. Call it
// before reading any log.
func (r *Replayer) Validate() error {
	_, err := istio.Compile(r.Manifests.IstioPolicies(), istio.Target{
		RootNamespace: r.Manifests.RootNamespace(),
		TrustDomains:  r.Manifests.TrustDomains(),
		Version:       r.TargetOptions.Version,
	})
	if err != nil {
		return r.Manifests.LocateErrors(err)
	}
	if len(r.Manifests.Authentications) > 0 {
		r.addNote("RequestAuthentication resources are ignored because access logs do not contain tokens")
	}
	if r.TargetOptions.TargetName != "" {
		_, err = proxypath.FindPossiblePaths(r.Manifests,
			proxypath.Options{
				TargetOptions:  r.TargetOptions,
				DefaultPodMode: r.DefaultPodMode,
				AssumeEnforced: true,
			})
	}
	return err
}
