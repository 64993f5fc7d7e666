package gen

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

func sortedKeys(m protoreflect.Map) []protoreflect.MapKey {
	var all []protoreflect.MapKey
	m.Range(func(k protoreflect.MapKey, _ protoreflect.Value) bool {
		all = append(all, k)
		return true
	})
	slices.SortFunc(all, func(a, b protoreflect.MapKey) int { return cmp.Compare(a.String(), b.String()) })
	return all
}

// RandomRequests returns n random requests that are built from the values in
// the policies of p, so that they match those policies or narrowly miss them.
func (g Generator) RandomRequests(p *pair.ChainPolicies, n int) []*pair.Request {
	c := g.extractPolicyLiterals(p)
	all := make([]*pair.Request, 0, n)
	for range n {
		r := &pair.Request{IsHTTP: !p.IsNetworkFilter, Principal: g.randomRequestIdentity(c)}
		if r.IsHTTP {
			g.fillHTTPRequest(c, r)
		} else {
			r.Principal = validUTF8(r.Principal) // sent as metadata, which must be UTF-8
		}
		all = append(all, r)
	}
	return all
}

func (g Generator) fillHTTPRequest(c *valuesUsedInPolicies, r *pair.Request) {
	r.Method = g.randomMethod(c)
	r.RequestTarget = g.randomRequestTarget(c)
	r.Host = sanitizeHeaderValue(g.randomValueNearPolicyLiteral(slices.Concat(c.headers[":authority"],
		c.headers["host"]),
		kindHost))
	if g.chanceOneIn(6) {
		r.Host = g.randomHostSpelling(r.Host)
	}
	if !g.chanceOneIn(20) {
		r.Host = sanitizeHost(r.Host)
	}
	if g.chanceOneIn(3) {
		r.Claims = dropOversizedMetadata(g.randomClaims(c))
	}
	if g.chanceOneIn(6) {
		r.NonJWTMetadata = dropOversizedMetadata(g.randomClaimValue(c.claims[pair.NonJWTMetadataKey], 1))
	}
	if g.chanceOneIn(6) {
		r.FilterStateAddress = pickRandom(g, sampleAddrs).String()
	}
	for _, name := range headerNames {
		if name[0] != ':' && name != "host" && !g.chanceOneIn(3) {
			g.addHeaderLines(c, r, name)
		}
	}
	if g.chanceOneIn(4) {
		list := randomSlice(g, 1, 3, func() string {
			return pickRandom(g, append(strings.Fields("unknown 10.0.0.1:80 [2001:db8::1] 10.0.0.256"),
				pickRandom(g, sampleAddrs).String(), pickRandom(g, sampleAddrs).String(), ""))
		})
		r.HeaderLines = append(r.HeaderLines, pair.HeaderLine{
			Name:  "x-forwarded-for",
			Value: strings.Trim(strings.Join(list, pickRandom(g, []string{",", ", "})), " "),
		})
	}
	g.Shuffle(len(r.HeaderLines), func(i, j int) {
		r.HeaderLines[i], r.HeaderLines[j] = r.HeaderLines[j], r.HeaderLines[i]
	})
}

// addHeaderLines adds the named header to r if the policy set refers to it, and
// occasionally otherwise. The header usually has one line, and rarely several.
func (g Generator) addHeaderLines(c *valuesUsedInPolicies, r *pair.Request, name string) {
	values, referenced := c.headers[strings.ToLower(name)]
	if (!referenced && !g.chanceOneIn(10)) ||
		slices.ContainsFunc(r.HeaderLines, func(l pair.HeaderLine) bool { return strings.EqualFold(l.Name, name) }) {
		return
	}
	n := 1
	if g.chanceOneIn(12) {
		n = 2 + g.IntN(2)
	}
	for range n {
		spelled := name
		if g.chanceOneIn(4) {
			spelled = strings.ToUpper(name)
		}
		r.HeaderLines = append(r.HeaderLines, pair.HeaderLine{
			Name:  spelled,
			Value: sanitizeHeaderValue(g.randomValueNearPolicyLiteral(values, kindHeaderValue)),
		})
	}
}

// randomValueNearPolicyLiteral returns a request value that matches a policy or
// narrowly misses it. It picks one of the given policy values or a built-in
// sample value of kind k, and may apply small random edits.
func (g Generator) randomValueNearPolicyLiteral(constants []string, k attributeKind) string {
	if len(constants) == 0 || g.chanceOneIn(5) {
		constants = sampleValuesByKind[k]
	}
	return g.mutateString(pickRandom(g, constants))
}

func (g Generator) randomRequestIdentity(c *valuesUsedInPolicies) string {
	if g.chanceOneIn(5) {
		return ""
	}
	return sanitizeHeaderValue(g.randomValueNearPolicyLiteral(c.principals, kindPrincipal))
}

// randomMethod returns a request method that contains only token characters
// (RFC 9110, Section 5.6.2).
func (g Generator) randomMethod(c *valuesUsedInPolicies) string {
	m := pickRandom(g, sampleValuesByKind[kindMethod])
	if from := c.headers[":method"]; len(from) > 0 && !g.chanceOneIn(4) {
		m = g.mutateString(pickRandom(g, from))
	}
	m = strings.Map(func(c rune) rune {
		if ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || (c >= '0' && c <= '9') || strings.ContainsRune("-._!", c) {
			return c
		}
		return -1
	}, m)
	if m == "" || strings.EqualFold(m, "connect") {
		return "GET"
	}
	return m
}

// sanitizeHost removes the characters from s that would make Envoy reject the
// host before any filter sees it.
func sanitizeHost(s string) string {
	return strings.Map(func(c rune) rune {
		if ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9') ||
			strings.ContainsRune("-._~:[]!$&'()*+,;=%", c) {
			return c
		}
		return -1
	}, s)
}

// randomHostSpelling returns another spelling of the host s, which some
// implementations treat as equivalent and others do not.
func (g Generator) randomHostSpelling(s string) string {
	return pickRandom(g, []string{
		s + ":80", s + ":8080", s + ".", strings.ToUpper(s), s + ":", "[" + s + "]", strings.TrimSuffix(s, ":8080"),
		"x." + s, s + ":0",
	})
}

// randomRequestTarget returns a random path with an optional query.
func (g Generator) randomRequestTarget(c *valuesUsedInPolicies) string {
	s := pickRandom(g, sampleValuesByKind[kindPath])
	if from := slices.Concat(c.paths, c.paths, c.headers[":path"]); len(from) > 0 && !g.chanceOneIn(5) {
		s = pickRandom(g, from)
	}
	for g.chanceOneIn(2) {
		s = g.mutatePath(s)
	}
	if g.chanceOneIn(6) {
		s += "?" + pickRandom(g, []string{"", "q=1", "a=/../b", "x?y", "p=//", "q=%2f", "#", "q#f"})
	}
	// A request line cannot contain spaces or control characters, and Envoy's
	// parser rejects unescaped non-ASCII bytes.
	asIs := g.chanceOneIn(40)
	b := make([]byte, 0, len(s))
	for i := range len(s) {
		c := s[i]
		switch {
		case c >= 0x80 && !asIs:
			b = fmt.Appendf(b, "%%%02x", c)
		case c > 0x20 && c != 0x7f:
			b = append(b, c)
		}
	}
	if s = string(b); s == "" || (s[0] != '/' && s[0] != '*') {
		return "/" + s
	} else if s[0] == '*' && s != "*" {
		return "/" + s
	}
	return s
}

func (g Generator) mutatePath(s string) string {
	at := 0
	if s != "" {
		at = g.IntN(len(s))
	}
	slash := max(0, strings.LastIndexByte(s[:at], '/'))
	switch g.IntN(12) {
	case 0:
		return s[:slash] + pickRandom(g, []string{
			"/", "/.", "/x/..", "/%2e", "/%2E%2e/x", `\`, "/;", "/..", "%2f", "%5C",
		}) + s[slash:]
	case 1:
		if s != "" {
			return s[:at] + fmt.Sprintf(pickRandom(g, []string{"%%%02x", "%%%02X"}), s[at]) + s[at+1:]
		}
		return s
	case 2:
		return s + pickRandom(g, []string{
			"/", ";x=1", ".", "%", "%2", "%zz", "%00", "%20", "#f", "%23", "%3f", "?", "//", "/.", "/..", "%252f", `\`,
			"\xff", "=", "*",
		})
	case 3:
		return fmt.Sprintf("%s%%%02x%s", s[:at], g.IntN(256), s[at:])
	case 4:
		return strings.ReplaceAll(s, "/", pickRandom(g, []string{"//", "%2f", "%2F", `\`, "/./"}))
	case 5:
		return strings.ReplaceAll(s, "%", "%25")
	}
	return g.mutateStringOnce(s)
}

// randomClaims returns a random JWT payload.
func (g Generator) randomClaims(c *valuesUsedInPolicies) *structpb.Value {
	fields := map[string]*structpb.Value{}
	for _, name := range claimNames {
		if len(c.claims[name]) > 0 || g.chanceOneIn(3) {
			fields[name] = g.randomClaimValue(c.claims[name], 2)
		}
	}
	if g.chanceOneIn(20) {
		return g.randomClaimValue(nil, 1)
	}
	return structpb.NewStructValue(&structpb.Struct{Fields: fields})
}

// dropOversizedMetadata returns v, or nil if v is too large to send to Envoy in
// a header. The header_to_metadata filter accepts at most 8 KiB of base64.
func dropOversizedMetadata(v *structpb.Value) *structpb.Value {
	if proto.Size(v) > 6000 {
		return nil
	}
	return v
}

func (g Generator) randomClaimValue(constants []string, depth int) *structpb.Value {
	n := g.IntN(12)
	switch {
	case n == 0:
		return structpb.NewNullValue()
	case n == 1:
		return structpb.NewBoolValue(g.chanceOneIn(2))
	case n == 2:
		return structpb.NewNumberValue(pickRandom(g, sampleNumbers) + pickRandom(g, []float64{0, 0, 0.25}))
	case depth > 0 && n < 5:
		return structpb.NewListValue(&structpb.ListValue{
			Values: randomSlice(g, 0, 3, func() *structpb.Value { return g.randomClaimValue(constants, depth-1) }),
		})
	case depth > 0 && n == 5:
		fields := map[string]*structpb.Value{}
		for _, name := range randomSlice(g, 0, 3, func() string { return pickRandom(g, claimNames) }) {
			fields[name] = g.randomClaimValue(constants, depth-1)
		}
		return structpb.NewStructValue(&structpb.Struct{Fields: fields})
	}
	return structpb.NewStringValue(validUTF8(g.randomValueNearPolicyLiteral(constants, kindClaim)))
}
