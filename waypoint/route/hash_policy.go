package route

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	"github.com/cespare/xxhash/v2"
)

// Hash returns the request's hash for the RING_HASH and MAGLEV load balancers.
// It combines the hash policies as Envoy does, so that both proxies pick the
// same endpoint. It returns false if no policy found a value; the load balancer
// should then act as if there were no policy.
//
// newCookie is called to generate the value of a cookie that the client lacks
// and that a policy wants to create. The caller must send that cookie in the
// response; see [HashPolicy.SetCookie].
func (f *Forward) Hash(h *message.Head, source netip.Addr, newCookie func(*HashPolicy) string) (uint64, bool) {
	var hash uint64
	found := false
	for i := range f.HashPolicies {
		p := &f.HashPolicies[i]
		if v, ok := p.hash(h, source, newCookie); ok {
			// Rotate the old value so that two equal policies do not cancel
			// each other out.
			hash = (hash<<1 | hash>>63) ^ v
			found = true
		}
		if p.Terminal && found {
			break
		}
	}
	return hash, found
}

// HashAddress returns the hash of the source address a. As in Envoy, it hashes
// the address's string form.
func HashAddress(a netip.Addr) uint64 { return xxhash.Sum64String(a.Unmap().WithZone("").String()) }

func (p *HashPolicy) hash(h *message.Head, source netip.Addr, newCookie func(*HashPolicy) string) (uint64, bool) {
	switch {
	case p.Header != "":
		return p.hashHeader(h)
	case p.Query != "":
		v, _, ok := h.QueryParam(p.Query, message.KeepEncoded)
		return xxhash.Sum64String(v), ok
	case p.SourceIP:
		if !source.IsValid() {
			return 0, false
		}
		return HashAddress(source), true
	default:
		v, _, _ := h.Cookie(p.Cookie)
		if v == "" && p.CookieTTL != nil {
			v = newCookie(p)
		}
		return xxhash.Sum64String(v), v != ""
	}
}

// hashHeader hashes the values of the policy's header in sorted order, seeding
// each hash with the previous one. It returns false if the header is missing.
func (p *HashPolicy) hashHeader(h *message.Head) (uint64, bool) {
	var buf [4]string
	values := buf[:0]
	for i := 0; ; i++ {
		v, ok := h.NthHeaderValue(p.Header, i)
		if !ok {
			break
		}
		if p.HeaderRewrite != nil {
			v = p.HeaderRewrite.replace(v)
		}
		values = append(values, v)
	}
	switch len(values) {
	case 0:
		return 0, false
	case 1:
		return xxhash.Sum64String(values[0]), true
	}
	slices.Sort(values)
	var hash uint64
	for _, v := range values {
		d := xxhash.NewWithSeed(hash)
		_, _ = d.WriteString(v) // a Digest never fails
		hash = d.Sum64()
	}
	return hash, true
}

// CookieValue returns the value for a new session affinity cookie of the client at remote,
// on the connection with the given ID. As with a sidecar, all requests of one client on one
// connection get the same value. Envoy hashes only the connection's addresses, which all
// tunnels of an HBONE connection share.
func CookieValue(remote netip.AddrPort, connID uint64) string {
	return fmt.Sprintf("%016x", xxhash.Sum64String(fmt.Sprint(remote, " ", connID)))
}

// SetCookie returns the value of the Set-Cookie header that gives the client
// this policy's session affinity cookie with the given value.
func (p *HashPolicy) SetCookie(value string) string {
	var b strings.Builder
	b.WriteString(p.Cookie + `="` + value + `"`)
	if p.CookieTTL != nil && *p.CookieTTL >= time.Second {
		b.WriteString("; Max-Age=" + strconv.FormatInt(int64(*p.CookieTTL/time.Second), 10))
	}
	if p.CookiePath != "" {
		b.WriteString("; Path=" + p.CookiePath)
	}
	b.WriteString(p.CookieAttributes)
	b.WriteString("; HttpOnly")
	return b.String()
}
