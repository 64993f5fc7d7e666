package traffic

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// Suggestion gathers what is seen, and makes policies of it that allow that and nothing else.
type Suggestion struct {
	// For is the Service of entries that do not tell theirs.
	For istio.Object
	// Least is how often something has to be seen; 0 takes three times, and of Services with many requests one in a thousand, up to ten times. What is seen of a
	// Service with fewer than thirty requests all counts.
	Least int
	// LeftOut counts the entries that are not considered, by the reason.
	LeftOut map[string]int

	seen map[seen]int
	full bool // folding makes no more room
	// waypoint are the Services of which a waypoint's log is known, pods those of which the log of the pods' own proxies is.
	waypoint, pods map[istio.Object]bool
}

// seen is one kind of request.
type seen struct {
	service istio.Object
	client  string // "" if the log does not tell
	method  string // "" for connections that are not HTTP
	path    string // or the port of such a connection
}

// maxSeen bounds what is kept. When there is more, paths are folded at fewer siblings.
const maxSeen = 200_000

// Reasons for leaving out entries.
const (
	turnedAway = "the request was rejected or denied when it was logged (400, 401, 403, 404 or 405)"
	noService  = "the log does not identify a destination Service; specify it with --for"
	nameless   = "the client had no identity, so a rule for it would allow all clients"
	ofClient   = "the entry is from the client's proxy, which does not log its own identity; use the destination's log"
	unwritable = "the path, method or client cannot be expressed in a policy"
	tooMany    = "too many distinct paths"
)

// Add takes an entry.
func (s *Suggestion) Add(e *Entry) {
	key := seen{client: e.client(), method: e.Method}
	var ok bool
	if key.service, ok = e.Object(); !ok && e.Service == "" {
		key.service = s.For
	}
	path, good := normal(e.Path)
	switch {
	case e.Refused || slices.Contains([]int{400, 401, 403, 404, 405}, e.Status):
		s.leave(turnedAway)
		return
	case key.service.Name == "":
		s.leave(noService)
		return
	case e.anonymous:
		s.leave(ofClient)
		return
	case key.client == "nobody":
		s.leave(nameless)
		return
	case key.client != "" && !writable(key.client):
		s.leave(unwritable)
		return
	case !e.TCP && (!good || !writable(path) || !writable(e.Method)):
		s.leave(unwritable)
		return
	default:
		key.path = foldThings(path)
	}
	if e.TCP {
		port := e.Port
		if e.atPods && e.dialled != 0 {
			port = e.dialled
		}
		key.method, key.path = "", strconv.Itoa(int(port))
	}
	if s.seen == nil {
		s.seen, s.waypoint, s.pods = map[seen]int{}, map[istio.Object]bool{}, map[istio.Object]bool{}
	}
	if _, known := s.seen[key]; !known && len(s.seen) >= maxSeen {
		if !s.full {
			s.seen = foldSiblings(s.seen, fewSiblings)
			s.full = len(s.seen) > maxSeen*3/4 // to fold all of it again for each bit of room takes time by the square
		}
		if len(s.seen) >= maxSeen {
			s.leave(tooMany)
			return
		}
	}
	s.seen[key]++
	if e.atPods || e.outbound { // sidecars and gateways go around waypoints
		s.pods[key.service] = true
	} else {
		s.waypoint[key.service] = true
	}
}

func (s *Suggestion) leave(why string) {
	if s.LeftOut == nil {
		s.LeftOut = map[string]int{}
	}
	s.LeftOut[why]++
}

// writable tells whether a path means itself in a policy, as it is and with templates (the literals of Envoy's uri_template).
func writable(path string) bool {
	return path != "" && !strings.ContainsFunc(path, func(c rune) bool {
		return (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && !strings.ContainsRune("/-._~%!$&'()+,;:@=", c)
	})
}

// How many siblings are taken for the names of things rather than of pages: below the first segment, and in it, where something has to follow: /{*}/orders.
// What stands there alone is a page, however many there are, unless all are numbers or the like.
const (
	manySiblings = 20
	fewSiblings  = 5
	atRoot       = 5 // times as many
)

// foldSiblings puts a wildcard in the place of segments that have many values where all else is the same.
func foldSiblings(all map[seen]int, most int) map[seen]int {
	for changed := true; changed; {
		changed = false
		type spot struct {
			service istio.Object
			around  string
		}
		type siblings struct{ names, again map[string]bool } // again: seen more than once
		values := map[spot]siblings{}
		each := func(k seen, f func(i int, at spot, segments []string) bool) {
			segments := strings.Split(k.path, "/")
			for i := len(segments) - 1; i > 0; i-- {
				if segments[i] == wild || segments[i] == "" || isPage(segments[i]) || alone(segments) && !isID(segments[i]) {
					continue
				}
				around := strings.Join(segments[:i], "/") + "/\x00/" + strings.Join(segments[i+1:], "/")
				if f(i, spot{k.service, around}, segments) {
					return
				}
			}
		}
		for k, n := range all {
			if k.method != "" {
				each(k, func(i int, at spot, segments []string) bool {
					if values[at].names == nil {
						values[at] = siblings{map[string]bool{}, map[string]bool{}}
					}
					if values[at].names[segments[i]] || n > 1 {
						values[at].again[segments[i]] = true
					}
					values[at].names[segments[i]] = true
					return false
				})
			}
		}
		out := make(map[seen]int, len(all))
		for k, n := range all {
			if k.method != "" {
				each(k, func(i int, at spot, segments []string) bool {
					limit := most
					if i == 1 {
						limit *= atRoot
					}
					// The names of things are asked for again. A scanner asks for each page once.
					if there := values[at]; len(there.names) <= limit || 2*len(there.again) < len(there.names) {
						return false
					}
					segments[i] = wild
					k.path, changed = strings.Join(segments, "/"), true
					return true
				})
			}
			out[k] += n
		}
		all = out
	}
	return all
}

// Policy allows what was seen of one Service.
type Policy struct {
	Service  istio.Object `json:"-"`
	For      string       `json:"for"`
	Requests int          `json:"requests"`
	Rules    []Rule       `json:"rules"`
	// Pods says that the log is of the pods' own proxies, so that the policy has to select the pods for anybody to enforce it.
	Pods bool `json:"pods,omitempty"`
	// Selector has the labels of these pods, if the mesh is known: see Place.
	Selector map[string]string `json:"selector,omitempty"`
	// Ztunnel says that they have ztunnels alone, which see no HTTP: the policy allows clients whatever they ask for.
	Ztunnel bool `json:"ztunnel,omitempty"`
	// Rare is what was left out.
	Rare []Evidence `json:"rare,omitempty"`
}

// Place writes the policy for who enforces it in a mesh: the Service's waypoint, or the proxies of the pods that the Service selects. What the mesh does not tell
// stays as the log says.
func (p *Policy) Place(set *manifest.Set) {
	s := set.Service(p.Service)
	if s == nil {
		return
	}
	// Behind a waypoint the pods' log has the waypoint as the client, and their own ports: at the waypoint such a policy would refuse everybody.
	if p.Pods = p.Pods || s.Waypoint == nil && !s.WaypointUnknown; !p.Pods {
		return
	}
	p.Selector, p.Ztunnel = s.Selector, set.ModeIn(p.Service.Namespace) == istio.Ambient
	if !p.Ztunnel {
		return
	}
	var known []Rule
	for _, r := range p.Rules {
		if r.Operations = nil; len(r.Principals) > 0 {
			known = append(known, r)
		}
	}
	p.Rules = known
}

// Rule allows some clients the same operations.
type Rule struct {
	// Principals are none where the log has no identities.
	Principals []string    `json:"principals,omitempty"`
	Operations []Operation `json:"operations"`
	Requests   int         `json:"requests"`
}

// Operation is some methods of some paths, or ports of connections that are not HTTP.
type Operation struct {
	Methods  []string `json:"methods,omitempty"`
	Paths    []string `json:"paths,omitempty"`
	NotPaths []string `json:"notPaths,omitempty"`
	Ports    []string `json:"ports,omitempty"`
	Requests int      `json:"requests"`
}

// Evidence is what was seen, and how often.
type Evidence struct {
	Client   string `json:"client,omitempty"`
	Method   string `json:"method,omitempty"`
	Path     string `json:"path"` // or port
	Requests int    `json:"requests"`
}

// Policies are what is suggested, by Service.
func (s *Suggestion) Policies() []Policy {
	services := map[istio.Object]map[seen]int{}
	for k, n := range foldSiblings(s.seen, manySiblings) {
		if services[k.service] == nil {
			services[k.service] = map[seen]int{}
		}
		services[k.service][k] = n
	}
	var out []Policy
	for _, o := range slices.SortedFunc(maps.Keys(services), func(a, b istio.Object) int { return cmp.Compare(manifest.ObjectName(a), manifest.ObjectName(b)) }) {
		out = append(out, s.policy(o, services[o]))
	}
	return out
}

func (s *Suggestion) policy(o istio.Object, all map[seen]int) Policy {
	p := Policy{Service: o, For: manifest.ObjectName(o), Pods: s.pods[o] && !s.waypoint[o]}
	for _, n := range all {
		p.Requests += n
	}
	least := s.Least
	if least == 0 && p.Requests >= 30 {
		least = max(3, min(p.Requests/1000, 10))
	}
	clients := map[string]map[seen]int{}
	for _, k := range slices.SortedFunc(maps.Keys(all), compareSeen) {
		if all[k] < least {
			p.Rare = append(p.Rare, Evidence{k.client, k.method, k.path, all[k]})
			continue
		}
		if clients[k.client] == nil {
			clients[k.client] = map[seen]int{}
		}
		clients[k.client][k] = all[k]
	}
	slices.SortStableFunc(p.Rare, func(a, b Evidence) int { return cmp.Compare(b.Requests, a.Requests) })
	literal := literals(all)
	rules := map[string]*Rule{}
	var order []*Rule
	for _, client := range slices.Sorted(maps.Keys(clients)) {
		r := Rule{Operations: operations(clients[client], literal)}
		key := ""
		for _, op := range r.Operations {
			key += strings.Join(op.Methods, " ") + "\n" + strings.Join(op.Paths, " ") + "\n" + strings.Join(op.NotPaths, " ") + "\n" + strings.Join(op.Ports, " ") + "\n\n"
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
				known.Operations[i].Requests += r.Operations[i].Requests
			}
		}
		if client != "" {
			known.Principals = append(known.Principals, client)
		}
	}
	for _, r := range order {
		for _, op := range r.Operations {
			r.Requests += op.Requests
		}
		p.Rules = append(p.Rules, *r)
	}
	return p
}

func compareSeen(a, b seen) int {
	return cmp.Or(cmp.Compare(a.client, b.client), cmp.Compare(a.path, b.path), cmp.Compare(a.method, b.method))
}

// literals are the paths of a Service without a wildcard, by those with one that stand for them too.
func literals(all map[seen]int) map[string][]string {
	found := map[string]bool{}
	var wide templates
	for k := range all {
		if wide.add(k.path); k.method != "" && !strings.Contains(k.path, wild) {
			found[k.path] = true
		}
	}
	out := map[string][]string{}
	for _, path := range slices.Sorted(maps.Keys(found)) {
		for _, template := range wide.fitting(path) {
			out[template] = append(out[template], path)
		}
	}
	return out
}

// operations are what a client did: the paths by the methods that it used. A path with a wildcard leaves out those that it also fits and the client did not ask for.
func operations(did map[seen]int, literal map[string][]string) []Operation {
	methods, count := map[string][]string{}, map[string]int{}
	var out []Operation
	ports := Operation{}
	for _, k := range slices.SortedFunc(maps.Keys(did), compareSeen) {
		if k.method == "" {
			ports.Ports, ports.Requests = append(ports.Ports, k.path), ports.Requests+did[k]
			continue
		}
		methods[k.path] = append(methods[k.path], k.method)
		count[k.path] += did[k]
	}
	paths := slices.Sorted(maps.Keys(methods))
	var own templates
	for _, path := range paths {
		own.add(path)
	}
	for _, path := range paths { // what a wildcard of the same client allows as well needs no words of its own
		if strings.Contains(path, wild) {
			continue
		}
		for _, other := range own.fitting(path) {
			if slices.Equal(methods[path], methods[other]) {
				count[other] += count[path]
				count[path] = 0
				break
			}
		}
	}
	byMethods := map[string]int{}
	for _, path := range paths {
		if count[path] == 0 {
			continue
		}
		var not []string
		for _, l := range literal[path] {
			if !subset(methods[path], methods[l]) {
				not = append(not, l)
			}
		}
		key := strings.Join(methods[path], " ") + "\n" + strings.Join(not, " ")
		i, ok := byMethods[key]
		if !ok {
			i = len(out)
			byMethods[key] = i
			out = append(out, Operation{Methods: methods[path], NotPaths: not})
		}
		out[i].Paths, out[i].Requests = append(out[i].Paths, path), out[i].Requests+count[path]
	}
	if len(ports.Ports) > 0 {
		out = append(out, ports)
	}
	return out
}

func subset(some, all []string) bool {
	return !slices.ContainsFunc(some, func(s string) bool { return !slices.Contains(all, s) })
}
