package rbac

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/redact"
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
	if ok && key != authz.PeerPrincipal && key != authz.PeerDirectRemoteIP {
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
	isDeniedAlike := func(variant authz.Request) bool {
		d := t.policySet.Decide(&variant)
		return !d.Allowed && d.Policy == denial.Policy
	}
	// The arguments describe the denied reading itself, so that they reproduce the denial
	// whichever proxy and routes the command's input shows.
	request.CheckReadings = false
	request.CheckCallerAddress = false
	if reading := denial.Reading; reading != nil {
		if reading.Cause == authz.CauseCallerAddress {
			request.RemoteIP = reading.CallerIP
		}
		request.Path = cmp.Or(reading.Path, request.Path)
		request.Authority = cmp.Or(reading.Host, request.Authority)
		if reading.Path != "" && !isDeniedAfterNormalization(request, isDeniedAlike) {
			return ""
		}
		if !isDeniedAlike(request) { // no path stands for an unknown one
			return ""
		}
	}
	remoteIP, ok := remoteIPArg(request, isDeniedAlike)
	q := query.Query{
		IsTCPConnection: !request.HTTP,
		Port:            request.Destination.Port(),
		DestinationIP:   request.Destination.Addr(),
		SourceIP:        request.SourceIP,
		RemoteIP:        remoteIP,
		ServerName:      keptValue(request.ServerName),
	}
	q.ClientIdentity, _ = a.FilterState(filter.PeerPrincipalKey)
	if request.HTTP {
		q.Method = keptValue(request.Method)
		q.Host = hostArg(request.Authority)
		q.Path = pathArg(request, isDeniedAlike)
		q.Headers = reads.headerArgs()
		if request.Scheme != "http" {
			q.Scheme = keptValue(request.Scheme)
		}
	}
	if !ok || reads.hasNoFlag {
		return ""
	}
	return q.ShellArgs() + t.metadataArgs(reads.metadata)
}

// isDeniedAfterNormalization reports whether r stays denied when the command
// normalizes its path, which changes a reading such as /admin/../cart.
func isDeniedAfterNormalization(r authz.Request, isDeniedAlike func(authz.Request) bool) bool {
	path := r.Path
	for _, options := range [...]pathnorm.Options{pathnorm.Base, pathnorm.DecodeAndMergeSlashes} {
		var ok bool
		if r.Path, _, ok = pathnorm.Normalize(path, options); !ok || !isDeniedAlike(r) {
			return false
		}
	}
	return true
}

func keptValue(value string) string {
	if len(value) > maxExplainValueBytes {
		return redact.Placeholder
	}
	return value
}

func hostArg(authority string) string {
	if host := redact.Host(authority); host != authority {
		return redact.Placeholder + "@" + keptValue(host)
	}
	return keptValue(authority)
}

// remoteIPArg returns the address for --remote-ip, which is not valid if the flag
// is not needed. The command's second remote address is always the source's. It
// returns false if neither of r's addresses is denied beside that one.
func remoteIPArg(r authz.Request, isDeniedAlike func(authz.Request) bool) (netip.Addr, bool) {
	for _, address := range [...]netip.Addr{r.RemoteIP, r.AlsoRemoteIP} {
		r.RemoteIP = address
		r.AlsoRemoteIP = r.SourceIP
		switch {
		case !isDeniedAlike(r):
		case address == r.SourceIP:
			return netip.Addr{}, true
		case address.IsValid():
			return address, true
		}
	}
	return netip.Addr{}, false
}

// pathArg returns r's path without its query and with empty parameters, as in
// "/cart;". If their values decided, it has placeholders for them.
func pathArg(r authz.Request, isDeniedAlike func(authz.Request) bool) string {
	original := r.Path
	withoutQuery, _, _ := strings.Cut(original, "?")
	r.Path = strings.ReplaceAll(redact.MaskPath(withoutQuery), ";"+redact.Placeholder, ";")
	if r.Path == original || isDeniedAlike(r) {
		return keptValue(r.Path)
	}
	return keptValue(redact.MaskPath(original))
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
			lines = append(lines, query.Header{Name: name, Value: redact.MaskJWTs(value)})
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
