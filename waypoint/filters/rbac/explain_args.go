package rbac

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// This file describes a denied request as arguments of "waypoint authz explain".
// That command takes an attribute that it is not given for absent, so the arguments
// have every attribute that the decision read. A value that may be a credential
// becomes a placeholder, which the command rejects until the user replaces it.

const (
	// maxExplainValueBytes limits the memory of the recent requests. A longer value
	// becomes a placeholder, because a part of it could be decided differently.
	maxExplainValueBytes = 1024

	jwtNamespace = "envoy.filters.http.jwt_authn"
	jwtClaimsKey = "payload"
)

// A readRecorder passes a request's attributes to the evaluator, and records which
// of those that the request has were read.
type readRecorder struct {
	attributes *requestAttributes
	headers    []string
	metadata   map[string]*structpb.Struct // by namespace
	// hasNoFlag is true if the command cannot be given an attribute that was read.
	hasNoFlag bool
}

func (r *readRecorder) Header(name string, i int) (string, bool) {
	value, ok := r.attributes.Header(name, i)
	isPseudo := strings.HasPrefix(name, ":") || name == "host"
	if ok && !isPseudo && !slices.Contains(r.headers, name) {
		r.headers = append(r.headers, name)
	}
	return value, ok
}

func (r *readRecorder) Metadata(source authz.MetadataSource, namespace string) *structpb.Struct {
	values := r.attributes.Metadata(source, namespace)
	switch {
	case len(values.GetFields()) == 0:
	case source != authz.DynamicMetadata:
		r.hasNoFlag = true
	case r.metadata == nil:
		r.metadata = map[string]*structpb.Struct{namespace: values}
	default:
		r.metadata[namespace] = values
	}
	return values
}

func (r *readRecorder) FilterState(key string) (string, bool) {
	value, ok := r.attributes.FilterState(key)
	if ok && key != authz.PeerPrincipal && key != istioname.PeerDirectRemoteIP {
		r.hasNoFlag = true
	}
	return value, ok
}

// withExplainArgs returns a copy of the denial v that describes a.
func (t *policyDecisionTable) withExplainArgs(v telemetry.Verdict, a *requestAttributes) *telemetry.Verdict {
	v.ExplainArgs = t.explainArgs(a)
	v.LiftedBy = a.liftedBy.String()
	return &v
}

// explainArgs returns the arguments, quoted for a POSIX shell, that describe the
// request or connection a, which t's policies have denied. It returns "" if no
// arguments reproduce the denial.
func (t *policyDecisionTable) explainArgs(a *requestAttributes) string {
	reads := &readRecorder{attributes: a}
	request := a.authzRequest
	request.FilterState = reads
	if request.HTTP {
		request.Headers = reads
		request.Metadata = reads
	}
	denial := t.policySet.Decide(&request)
	exceedsLimit := denial.Reading != nil && denial.Reading.Cause == authz.CausePathLimit
	if denial.Allowed || exceedsLimit || request.Peer != nil {
		return ""
	}
	if reading := denial.Reading; reading != nil && reading.Cause == authz.CauseRewrite && !a.isRewriteInDump() {
		return ""
	}

	// The arguments describe the request as it was sent, and not the reading that was
	// denied, so that they stay right after an edit. The command finds the readings
	// itself, because a config dump names the proxy and its settings.
	q := query.Query{
		IsTCPConnection: !request.HTTP,
		Port:            request.Destination.Port(),
		DestinationIP:   request.Destination.Addr(),
		SourceIP:        request.SourceIP,
		ServerName:      keptValue(request.ServerName),
	}
	if request.RemoteIP != request.SourceIP {
		q.RemoteIP = request.RemoteIP
		q.NotGateway = request.CheckCallerAddress
	}
	q.ClientIdentity, _ = a.FilterState(filter.PeerPrincipalKey)
	if request.HTTP {
		q.Method = keptValue(request.Method)
		q.Host = hostArg(request.Authority)
		q.Path = t.pathArg(request, &denial)
		q.Headers = reads.headerArgs()
		if request.Scheme != "http" {
			q.Scheme = keptValue(request.Scheme)
		}
	}
	if reads.hasNoFlag {
		return ""
	}
	return q.ShellArgs() + t.metadataArgs(reads.metadata)
}

// isRewriteInDump reports whether the command can find the route of the request a in a
// config dump. It evaluates only a route's prefix or exact path.
func (a *requestAttributes) isRewriteInDump() bool {
	route, ok := a.exchange.RouteForPolicies().(interface{ MatchesByPathAlone() bool })
	return !ok || route.MatchesByPathAlone()
}

// keptValue returns value without credentials, or a placeholder if it is too long.
func keptValue(value string) string {
	if len(value) > maxExplainValueBytes {
		return redact.Placeholder
	}
	return redact.MaskValue(value)
}

func hostArg(authority string) string {
	if _, host, hasUser := strings.CutLast(authority, "@"); hasUser {
		return redact.Placeholder + "@" + keptValue(host)
	}
	return keptValue(authority)
}

// pathArg returns r's path without its query and with empty parameters, as in
// "/cart;". If their values decided the denial, it has placeholders for them.
func (t *policyDecisionTable) pathArg(r authz.Request, denial *authz.Decision) string {
	original := r.Path
	withoutQuery, _, _ := strings.Cut(original, "?")
	r.Path = strings.ReplaceAll(redact.MaskPath(withoutQuery), ";"+redact.Placeholder, ";")
	if len(r.Path) > maxExplainValueBytes {
		return redact.Placeholder
	}
	if r.Path == original {
		return original
	}
	r.ReadingCache = nil // it holds the readings of the original
	if d := t.policySet.Decide(&r); !d.Allowed && d.Policy == denial.Policy {
		return r.Path
	}
	if masked := redact.MaskPath(original); len(masked) <= maxExplainValueBytes {
		return masked
	}
	return redact.Placeholder
}

func (r *readRecorder) headerArgs() (lines []query.Header) {
	for _, name := range r.headers {
		if !redact.IsHarmlessHeader(name) {
			lines = append(lines, query.Header{Name: name, Value: redact.Placeholder})
			continue
		}
		size := 0
		for i := 0; size <= maxExplainValueBytes; i++ {
			value, ok := r.attributes.Header(name, i)
			if !ok {
				break
			}
			if size += len(name) + len(value); size > maxExplainValueBytes {
				value = redact.Placeholder
			}
			lines = append(lines, query.Header{Name: name, Value: redact.MaskValue(value)})
		}
	}
	return lines
}

// metadataArgs returns the arguments for the metadata that was read, with a leading
// space. Only the claims that the policies test keep their values.
func (t *policyDecisionTable) metadataArgs(read map[string]*structpb.Struct) (args string) {
	for _, namespace := range slices.Sorted(maps.Keys(read)) {
		claims := read[namespace].GetFields()[jwtClaimsKey].GetStructValue()
		if namespace != jwtNamespace || claims == nil {
			args += " --metadata " + query.ShellQuote(namespace+"="+redact.Placeholder)
			continue
		}
		kept := map[string]any{}
		for _, path := range t.testedClaims() {
			copyClaim(kept, claims, path)
		}
		text, err := json.Marshal(kept)
		if err != nil {
			text = []byte(redact.Placeholder)
		}
		args += " --jwt " + query.ShellQuote(keptValue(string(text)))
	}
	return args
}

// copyClaim copies the claim at path, if from has it.
func copyClaim(to map[string]any, from *structpb.Struct, path []string) {
	value := from.GetFields()[path[0]]
	switch {
	case value == nil:
	case len(path) == 1:
		to[path[0]] = value.AsInterface()
	case value.GetStructValue() != nil:
		nested, ok := to[path[0]].(map[string]any)
		if !ok {
			nested = map[string]any{}
			to[path[0]] = nested
		}
		copyClaim(nested, value.GetStructValue(), path[1:])
	}
}

// findTestedClaims returns the paths of the claims that set tests, and of those
// without which the command would not accept the token.
func findTestedClaims(set *authz.PolicySet) [][]string {
	paths := map[string][]string{"iss": {"iss"}, "aud": {"aud"}}
	var visit func(clauses ...authz.Clause)
	visit = func(clauses ...authz.Clause) {
		for _, clause := range clauses {
			switch c := clause.(type) {
			case authz.And:
				visit(c...)
			case authz.Or:
				visit(c...)
			case *authz.Not:
				visit(c.Clause)
			case *authz.MetadataIs:
				if c.Filter == jwtNamespace && len(c.Path) > 1 {
					paths[strings.Join(c.Path[1:], "\x00")] = c.Path[1:]
				}
			}
		}
	}
	for _, rule := range set.Rules(true) {
		visit(rule.Policy.Permissions...)
		visit(rule.Policy.Principals...)
	}
	return slices.Collect(maps.Values(paths))
}
