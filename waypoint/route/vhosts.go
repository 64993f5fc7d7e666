package route

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A virtualHostTable finds a virtual host by authority. It tries the exact
// domain, then the longest suffix wildcard ("*.a"), then the longest prefix
// wildcard ("a.*"), and finally "*". A wildcard matches at least one character.
type virtualHostTable struct {
	byExactDomain   map[string]*VirtualHost
	suffixWildcards []wildcardDomainGroup // by length, longest first
	prefixWildcards []wildcardDomainGroup
	catchAll        *VirtualHost
	// ignorePort is ignore_port_in_host_matching. If it is false, "a:80" and
	// "a" are different hosts.
	ignorePort bool
	// vhostHeader, if not empty, names a header to match instead of the
	// authority (vhost_header).
	vhostHeader string
}

// A wildcardDomainGroup holds the virtual hosts whose wildcard domains have the
// same length, not counting the "*". The map key is the domain without the "*",
// such as ".example.com" for "*.example.com".
type wildcardDomainGroup struct {
	literalPartLength int
	hosts             map[string]*VirtualHost
}

// add maps domain to the virtual host v. It returns an error if the domain is
// already in the table.
func (t *virtualHostTable) add(domain string, v *VirtualHost) error {
	d := strings.ToLower(domain)
	ok := true
	switch {
	case d == "*":
		if t.catchAll != nil {
			return fmt.Errorf(`domains: duplicate "*"; virtual host %q already uses it`, t.catchAll.Name)
		}
		t.catchAll = v
	case strings.HasPrefix(d, "*"):
		t.suffixWildcards, ok = addWildcardDomain(t.suffixWildcards, d[1:], v)
	case strings.HasSuffix(d, "*"):
		t.prefixWildcards, ok = addWildcardDomain(t.prefixWildcards, d[:len(d)-1], v)
	default:
		if t.byExactDomain == nil {
			t.byExactDomain = map[string]*VirtualHost{}
		}
		ok = t.byExactDomain[d] == nil
		if ok {
			t.byExactDomain[d] = v
		}
	}
	if !ok {
		return fmt.Errorf("domains: duplicate domain %q; domains must be unique in a route configuration", domain)
	}
	return nil
}

func addWildcardDomain(list []wildcardDomainGroup, fixed string, v *VirtualHost) ([]wildcardDomainGroup, bool) {
	longestFirst := func(w wildcardDomainGroup, length int) int {
		return cmp.Compare(length, w.literalPartLength)
	}
	i, ok := slices.BinarySearchFunc(list, len(fixed), longestFirst)
	if !ok {
		list = slices.Insert(list, i, wildcardDomainGroup{len(fixed), map[string]*VirtualHost{}})
	}
	if list[i].hosts[fixed] != nil {
		return list, false
	}
	list[i].hosts[fixed] = v
	return list, true
}

// find returns the virtual host for the request h, or nil if no domain matches.
func (t *virtualHostTable) find(h *message.Head) *VirtualHost {
	if len(t.byExactDomain) == 0 && len(t.suffixWildcards) == 0 && len(t.prefixWildcards) == 0 {
		return t.catchAll // always the case for istiod's waypoint routes
	}
	name := h.Authority
	if t.vhostHeader != "" {
		var ok bool
		if name, ok = h.Get(t.vhostHeader); !ok {
			return nil // Envoy requires the header, even for "*"
		}
	}
	if i := portColonIndex(name); t.ignorePort && i >= 0 {
		name = name[:i]
	}
	// A host name has at most 253 characters (RFC 1035), and a port has 5.
	// Longer values spill to the heap.
	var buf [264]byte
	host := buf[:0]
	for i := 0; i < len(name); i++ {
		host = append(host, lowerASCII(name[i]))
	}
	if v := t.byExactDomain[string(host)]; v != nil {
		return v
	}
	for _, w := range t.suffixWildcards {
		if w.literalPartLength < len(host) {
			if v := w.hosts[string(host[len(host)-w.literalPartLength:])]; v != nil {
				return v
			}
		}
	}
	for _, w := range t.prefixWildcards {
		if w.literalPartLength < len(host) {
			if v := w.hosts[string(host[:w.literalPartLength])]; v != nil {
				return v
			}
		}
	}
	return t.catchAll
}

// portColonIndex returns the index of the colon before the port in host, or -1
// if there is no port. It ignores colons inside the brackets of an IPv6
// address.
func portColonIndex(host string) int {
	i := strings.LastIndexByte(host, ':')
	if i >= 0 && strings.LastIndexByte(host, ']') < i {
		return i
	}
	return -1
}
