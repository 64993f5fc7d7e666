package policydiff

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Where the solver is not enough, package witness generates requests from policies
// alone. This file varies them in everything else that can change a decision: the
// port, the token, the route and the kind of client.

// maxSeeds limits the number of requests that each step varies. The requests
// that exercise individual rules come first, so the limit does not drop them.
const maxSeeds = 5000

// A requestSet collects the requests of a comparison.
type requestSet struct {
	all       []query.Query
	seen      map[string]bool
	limit     int
	truncated bool

	constants []string // of the policies
	rules     []*mesh.Rule
	matches   map[string]string // see matchedConstants
}

func newRequestSet(policies []istio.Policy, rules []*mesh.Rule, limit int) *requestSet {
	constants := map[string]bool{}
	for _, p := range policies {
		for _, rule := range p.Spec.GetRules() {
			// The callback returns no error.
			_ = protorange.Range(rule.ProtoReflect(), func(v protopath.Values) error {
				if text, ok := v.Index(-1).Value.Interface().(string); ok {
					constants[text] = true
				}
				return nil
			})
		}
	}
	return &requestSet{
		seen:      map[string]bool{},
		limit:     limit,
		constants: slices.Sorted(maps.Keys(constants)),
		rules:     rules,
		matches:   map[string]string{},
	}
}

// matchedConstants returns a string that is equal for values that the policies'
// constants do not tell apart.
func (s *requestSet) matchedConstants(value string) string {
	key, ok := s.matches[value]
	if ok {
		return key
	}
	for i, c := range s.constants {
		start, _, isTemplate := strings.Cut(c, "{")
		prefix, isPrefix := strings.CutSuffix(c, "*")
		switch {
		case isTemplate && strings.HasPrefix(value, start):
			key += value
		case value != "" && (c == value || (isPrefix && strings.HasPrefix(value, prefix)) ||
			(strings.HasPrefix(c, "*") && strings.HasSuffix(value, c[1:]))):
			key += strconv.Itoa(i) + ","
		}
	}
	s.matches[value] = key
	return key
}

func (s *requestSet) identityKey(identity string) string {
	identity = istioname.TrimScheme(identity)
	key := s.matchedConstants(identity)
	if parts := strings.Split(identity, "/"); len(parts) == 5 {
		for _, part := range []string{parts[0], parts[2], parts[4], parts[2] + "/" + parts[4]} {
			key += ";" + s.matchedConstants(part)
		}
	}
	return key
}

// seeds returns one request for each combination of constants and routes that
// the requests match, optionally regardless of their clients.
func (s *requestSet) seeds(withClient bool) []query.Query {
	var out []query.Query
	seen := map[seedKey]bool{}
	for i := 0; i < len(s.all) && len(out) < maxSeeds; i++ {
		q := s.all[i]
		if !withClient {
			q.ClientIdentity = ""
		}
		key := s.seedKey(q)
		if !seen[key] {
			seen[key] = true
			out = append(out, q)
		}
	}
	return out
}

// A seedKey is equal for requests that the policies' constants and the routes do not tell apart.
type seedKey struct {
	client, method, routed            string // the constants and routes that match
	port                              uint16
	sourceIP, remoteIP, destinationIP netip.Addr
	serverName, claimsAndMetadata     string
}

func (s *requestSet) seedKey(q query.Query) seedKey {
	rewritable := func(q query.Query) string {
		path, _, _ := strings.Cut(q.Path, "?")
		key := s.matchedConstants(path) + ";" + s.matchedConstants(q.Host) + ";"
		for _, h := range q.Headers {
			key += h.Name + s.matchedConstants(h.Value)
		}
		return key
	}
	encoded, _ := json.Marshal([]any{q.Claims, q.Metadata}) //nolint:errchkjson // They come from JSON or from strings.
	key := seedKey{
		client:            s.identityKey(q.ClientIdentity),
		method:            s.matchedConstants(q.Method),
		routed:            rewritable(q),
		port:              q.Port,
		sourceIP:          q.SourceIP,
		remoteIP:          q.RemoteIP,
		destinationIP:     q.DestinationIP,
		serverName:        q.ServerName,
		claimsAndMetadata: string(encoded),
	}
	for i, r := range s.rules {
		if !q.IsTCPConnection && r.Matches(&q) {
			key.routed += " " + strconv.Itoa(i) + rewritable(r.Apply(q))
		}
	}
	return key
}

func (s *requestSet) add(q query.Query) {
	if len(s.all) >= s.limit {
		s.truncated = true
		return
	}
	if key := q.String(); !s.seen[key] {
		s.seen[key] = true
		s.all = append(s.all, q)
	}
}

// addIdentities repeats the requests that have no identity with the given one.
// Where pods require mutual TLS, only such a request gets to the policies.
func (s *requestSet) addIdentities(identity string) {
	for _, q := range s.all {
		if q.ClientIdentity == "" {
			q.ClientIdentity = identity
			s.add(q)
		}
	}
}

// varyPorts sends the requests without a port to each port.
func (s *requestSet) varyPorts(o *Options) {
	if len(o.Ports)+len(o.ExtraPorts) == 0 {
		return
	}
	for i, n := 0, len(s.all); i < n; i++ {
		if s.all[i].Port == 0 && len(o.Ports) > 0 {
			s.all[i].Port = o.Ports[0]
		}
	}
	for _, q := range s.seeds(true) {
		for _, q.Port = range slices.Concat(o.Ports, o.ExtraPorts) {
			s.add(q)
		}
	}
}

// varyTokens adds a token for each rule, and one from an unknown issuer. A client
// cannot send a header that a rule writes, so a request with such a header also
// gets a token whose claim has the header's value.
func (s *requestSet) varyTokens(rules []jwtsim.JWTRuleSettings) {
	if len(rules) == 0 {
		return
	}
	for _, q := range s.seeds(true) {
		if q.IsTCPConnection {
			continue
		}
		own := q.Claims
		for _, r := range append(slices.Clip(rules), jwtsim.JWTRuleSettings{}) {
			issuer := cmp.Or(r.Issuer, "https://other.example")
			q.Claims = map[string]any{"sub": "somebody"}
			if len(r.Audiences) > 0 {
				q.Claims["aud"] = r.Audiences[0]
			}
			maps.Copy(q.Claims, own)
			q.Claims["iss"] = issuer
			if own == nil || own["iss"] == issuer {
				s.add(q)
			}
			if q.Claims = r.ClaimsFor(&q, q.Claims); q.Claims != nil {
				s.add(q)
			}
		}
	}
}

// varyRoutes adds requests for each route rule, and for each host at which it was
// edited. The policies may see a path only after a rewrite, so it also undoes
// the rewrites, those of gateways last.
func (s *requestSet) varyRoutes(edited Pair[editedResources]) {
	for _, atGateway := range []bool{false, true} {
		rules := slices.DeleteFunc(slices.Clone(s.rules), func(r *mesh.Rule) bool {
			return atGateway != isAtGateway(r)
		})
		if len(rules) == 0 {
			continue
		}
		for _, q := range s.seeds(true) {
			for _, r := range rules {
				if atGateway && q.Host != "" && len(r.Route.Hosts) > 0 {
					q.Host = strings.Replace(r.Route.Hosts[0], "*", "any", 1)
				}
				for _, example := range r.Examples(q) {
					s.add(example)
					for _, e := range slices.Concat(edited.Before.routes[r], edited.After.routes[r]) {
						if e.scope != anyHost {
							example.Host = strings.Replace(e.scope, "*", "any", 1)
							s.add(example)
						}
					}
				}
			}
		}
	}
}

func isAtGateway(r *mesh.Rule) bool {
	return slices.ContainsFunc(r.Route.Gateways, func(g string) bool { return g != "mesh" })
}

// varyClients repeats the requests for each client that the policies or the
// proxies on its path tell apart.
func (s *requestSet) varyClients(groups [][]string) {
	if len(groups) == 0 {
		return
	}
	seeds := s.seeds(false)
	for _, group := range groups {
		seen := map[string]bool{}
		for _, identity := range group {
			if key := s.identityKey(identity); !seen[key] {
				seen[key] = true
				for _, q := range seeds {
					q.ClientIdentity = istioname.Scheme + identity
					s.add(q)
				}
			}
		}
	}
}
