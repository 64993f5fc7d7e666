package solver

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
)

// A Matcher is an [authz.Pattern] or an [authz.Template].
type Matcher interface {
	Match(string) bool
	Regexp() string
}

// Matches returns the condition that a is a string that matches m.
func (s *Solver) Matches(v View, a Attribute, m Matcher) Formula { return s.matches(&v, a, m, false) }

// Contains returns the condition that a is a list with an element that matches m.
func (s *Solver) Contains(v View, a Attribute, m Matcher) Formula { return s.matches(&v, a, m, true) }

// Has returns the condition that a is present as a string.
func (s *Solver) Has(v View, a Attribute) Formula { return s.Matches(v, a, new(authz.Prefix(""))) }

// Is returns the condition that the client sends one of the strings as a.
func (s *Solver) Is(a Attribute, values ...string) Formula {
	var parts []Formula
	for _, text := range values {
		parts = append(parts, s.Matches(View{}, a, new(authz.Exact(text))))
	}
	return s.Or(parts...)
}

// PortIs returns the condition that the client dials port.
func (s *Solver) PortIs(port uint16) Formula {
	return s.ports(&View{}, int(port), int(port)+1, false)
}

// HasToken returns the condition that the proxy sees a token.
func (s *Solver) HasToken(v View) Formula {
	return s.And(constant(s.isHTTP(&v)), s.Has(v, Claim("iss")), -s.Or(v.TokenRemoved...))
}

// AnyRule returns the condition that some rule of set matches.
func (s *Solver) AnyRule(set *authz.PolicySet, v View) Formula {
	_, conditions := s.rules(set, &v)
	return s.Or(conditions...)
}

func (s *Solver) isHTTP(v *View) bool { return !v.TCP && !s.options.Default.IsTCPConnection }

// rules returns the rules of set, and the condition of each.
func (s *Solver) rules(set *authz.PolicySet, v *View) (rules []authz.Rule, conditions []Formula) {
	t := translator{s, v, set.Action()}
	rules = set.Rules(s.isHTTP(v))
	for _, r := range rules {
		both := authz.And{authz.Or(r.Policy.Permissions), authz.Or(r.Policy.Principals)}
		matchesIfUnknown := r.Action == authz.Deny || t.action != authz.Allow
		conditions = append(conditions, t.clause(both, matchesIfUnknown))
	}
	return rules, conditions
}

// A translator turns the clauses of one policy set into formulas.
type translator struct {
	*Solver
	view   *View
	action authz.Action
}

// clause returns the condition that a request matches. If possible is true, an
// unknown attribute matches; see [authz.Clause].
func (t translator) clause(clause authz.Clause, possible bool) Formula {
	each := func(parts []authz.Clause) (out []Formula) {
		for _, part := range parts {
			out = append(out, t.clause(part, possible))
		}
		return out
	}
	switch c := clause.(type) {
	case authz.Always:
		return True
	case authz.And:
		return t.And(each(c)...)
	case authz.Or:
		return t.Or(each(c)...)
	case *authz.Not:
		return -t.clause(c.Clause, !possible)
	case *authz.Header:
		return t.header(c)
	case *authz.Path:
		return t.httpMatches(Path, &c.Pattern)
	case *authz.URITemplate:
		return t.httpMatches(Path, &c.Template)
	case *authz.ServerName:
		return t.matches(t.view, serverName, &c.Pattern, false)
	case *authz.FilterStateIs:
		if c.Key == authz.PeerPrincipal {
			return t.matches(t.view, Identity, &c.Pattern, false)
		}
	case *authz.DestinationPort:
		return t.ports(t.view, int(c.From), int(c.To), possible)
	case *authz.IP:
		return t.ip(c, possible)
	case *authz.MetadataIs:
		if c.From != authz.DynamicMetadata || c.Invert {
			break
		}
		name := metadataPrefix + c.Filter + separator + strings.Join(c.Path, separator)
		f := t.metadata(Attribute(name), c.Value, false)
		if strings.HasPrefix(name, claimPrefix) {
			return t.And(f, t.HasToken(*t.view))
		}
		return f
	}
	return t.decline(fmt.Sprintf("this clause of type %T", clause))
}

func (s *Solver) decline(what string) Formula {
	s.fail(fmt.Errorf("the solver does not support %s", what))
	return False
}

func (t translator) httpMatches(a Attribute, m Matcher) Formula {
	if !t.isHTTP(t.view) {
		return False
	}
	return t.matches(t.view, a, m, false)
}

func (t translator) header(c *authz.Header) Formula {
	if c.Test == authz.HeaderInRange || c.Invert || c.MissingIsEmpty {
		return t.decline(fmt.Sprintf("a range, an inversion or a default for the header %q", c.Name))
	}
	if c.Test == authz.HeaderMatches {
		return t.httpMatches(Header(c.Name), &c.Pattern)
	}
	present := t.httpMatches(Header(c.Name), new(authz.Prefix("")))
	if c.Present {
		return present
	}
	return -present
}

func (t translator) metadata(a Attribute, test authz.ValueTest, inList bool) Formula {
	switch test := test.(type) {
	case *authz.ValueString:
		return t.matches(t.view, a, &test.Pattern, inList)
	case *authz.ValueListHas:
		if a == Claim("iss") || a == Claim("sub") {
			return False // such a token is malformed
		}
		if !inList {
			return t.metadata(a, test.Element, true)
		}
	case authz.ValueAnyOf:
		// A string makes a simpler example than a list.
		var texts, lists []Formula
		for _, part := range test {
			if _, ok := part.(*authz.ValueListHas); ok {
				lists = append(lists, t.metadata(a, part, inList))
			} else {
				texts = append(texts, t.metadata(a, part, inList))
			}
		}
		return t.Or(slices.Concat(texts, lists)...)
	}
	return t.decline(fmt.Sprintf("this metadata test of type %T", test))
}

func (t translator) ip(c *authz.IP, possible bool) Formula {
	switch {
	case c.Of == authz.DestinationIP && t.view.AtPod:
		return t.addresses(podIP, c.Range, possible)
	case c.Of == authz.DestinationIP:
		return t.addresses(DestinationIP, c.Range, possible)
	case c.Of != authz.RemoteIP:
		return t.addresses(SourceIP, c.Range, possible)
	}
	return t.addresses(remoteIP, c.Range, possible)
}

func (t translator) addresses(a Attribute, r netip.Prefix, ifUnknown bool) Formula {
	r = r.Masked()
	// The last address of r has all host bits set.
	last := r.Addr().AsSlice()
	for bit := r.Bits(); bit < 8*len(last); bit++ {
		last[bit/8] |= 0x80 >> (bit % 8)
	}
	edges := []string{r.Addr().String()}
	if end, _ := netip.AddrFromSlice(last); end.Next().IsValid() {
		edges = append(edges, end.Next().String())
	}
	return t.addTest(t.view, a, r.String(), ifUnknown, &test{
		addresses: r,
		edges:     edges,
		match:     func(text string) bool { return r.Contains(netip.MustParseAddr(text)) },
	})
}

// ports returns the condition that from <= port < to.
func (s *Solver) ports(v *View, from, to int, ifUnknown bool) Formula {
	t := &test{match: func(text string) bool {
		n, _ := strconv.Atoi(text) // all candidates are ports
		return from <= n && n < to
	}}
	for _, n := range []int{from, to} {
		if 0 < n && n <= math.MaxUint16 {
			t.edges = append(t.edges, strconv.Itoa(n))
		}
	}
	return s.addTest(v, Port, fmt.Sprint(from, to), ifUnknown, t)
}

func (s *Solver) matches(v *View, a Attribute, m Matcher, inList bool) Formula {
	t := &test{match: m.Match, inList: inList, expr: m.Regexp()}
	if t.expr == "" {
		return s.decline("an address range in a string")
	}
	if a == Path {
		for _, r := range slices.Backward(v.PathPrefixes) {
			t = s.beforeRewrite(t, r)
		}
	}
	return s.addTest(v, a, strconv.FormatBool(inList)+t.expr, false, t)
}

// addTest returns the condition that a passes t. Tests with the same key are equal.
func (s *Solver) addTest(v *View, a Attribute, key string, ifUnknown bool, t *test) Formula {
	if text, isFixed := v.Fixed[a]; isFixed {
		if text == "" {
			return constant(ifUnknown)
		}
		return constant(t.match(text))
	}
	t.variable = s.variable(variableKey{a, v.Rewritten[a]})
	return s.intern(fmt.Sprintf("%p %s", t.variable, key), node{test: t})
}
