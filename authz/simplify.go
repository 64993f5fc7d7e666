package authz

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// simplifyClause returns a validated copy of c without the redundant nesting
// that is common in generated policies, such as an Or that contains a single
// And with a single clause.
func simplifyClause(c Clause) (Clause, error) {
	if isNil(c) {
		return nil, errors.New("nil clause")
	}
	switch c := c.(type) {
	case Always:
		return c, nil
	case And:
		if len(c) == 1 {
			return simplifyClause(c[0])
		}
		parts, err := simplifyClauses(c)
		if err != nil {
			return nil, err
		}
		parts = slices.DeleteFunc(parts, isMatchAllClause)
		switch len(parts) {
		case 0:
			return Always{}, nil
		case 1:
			return parts[0], nil
		}
		return And(parts), nil
	case Or:
		if len(c) == 1 {
			return simplifyClause(c[0])
		}
		parts, err := simplifyClauses(c)
		switch {
		case err != nil:
			return nil, err
		case slices.ContainsFunc(parts, isMatchAllClause):
			return Always{}, nil
		}
		return Or(parts), nil
	case *Not:
		inner, err := simplifyClause(c.Clause)
		return &Not{inner}, err
	}
	return validateAndCopyLeafClause(c)
}

func simplifyClauses(parts []Clause) ([]Clause, error) {
	simple := make([]Clause, 0, len(parts))
	for _, part := range parts {
		part, err := simplifyClause(part)
		if err != nil {
			return nil, err
		}
		simple = append(simple, part)
	}
	return simple, nil
}

// isNil reports whether v is nil or holds a nil pointer.
func isNil(v any) bool {
	x := reflect.ValueOf(v)
	return !x.IsValid() || (x.Kind() == reflect.Pointer && x.IsNil())
}

func isMatchAllClause(c Clause) bool {
	_, ok := c.(Always)
	return ok
}

// validateAndCopyLeafClause validates the leaf clause c and returns a copy of
// it, so that the caller may modify the original afterward.
func validateAndCopyLeafClause(c Clause) (Clause, error) {
	switch c := c.(type) {
	case *Header:
		h := *c
		h.Name = strings.ToLower(h.Name)
		switch h.Name {
		case ":method", ":scheme", ":authority", ":path", "host":
			h.pseudo = true
		}
		h.joinsRepeatedLines = httpsyntax.OneLine(h.Name)
		h.isHost = h.Name == ":authority" || h.Name == "host"
		if h.isHost {
			h.hostPattern = h.Pattern.caseInsensitive()
		}
		if h.Name == "" || h.Test > HeaderInRange {
			return nil, fmt.Errorf("header %q: the name is empty or the match type is unknown", c.Name)
		}
		return &h, nil
	case *Path:
		p := *c
		return &p, nil
	case *URITemplate:
		t := *c
		if t.Template.text == "" {
			return nil, errors.New("empty path template")
		}
		return &t, nil
	case *IP:
		ip := *c
		if !ip.Range.IsValid() || ip.Of > DestinationIP {
			return nil, errors.New("invalid address range")
		}
		ip.Range = ip.Range.Masked()
		return &ip, nil
	case *DestinationPort:
		p := *c
		return &p, nil
	case *AddressText:
		a := *c
		if a.Of > DestinationIP || (a.Port && a.Of != DestinationIP) {
			return nil, errors.New("AddressText: unknown address kind, or Port set for an address other than the destination")
		}
		return &a, nil
	case *ServerName:
		n := *c
		return &n, nil
	case *Authenticated:
		var a Authenticated
		if c.Pattern != nil {
			p := *c.Pattern
			a.Pattern = &p
		}
		return &a, nil
	case *Certificate:
		x := *c
		if x.Names > Subject || (x.Host != "" && (x.Names != DNSNames || x.Joined)) {
			return nil, errors.New("certificate: Names is invalid, or Host is set without Names = DNSNames and Joined = false")
		}
		x.Host = lowerASCII(x.Host)
		return &x, nil
	case *FilterStateIs:
		f := *c
		return &f, nil
	case *FilterStateIP:
		f := *c
		f.Ranges = slices.Clone(c.Ranges)
		if slices.ContainsFunc(f.Ranges, isInvalidPrefix) {
			return nil, fmt.Errorf("filter state %q: invalid address range", c.Key)
		}
		return &f, nil
	case *MetadataIs:
		m := *c
		m.Path = slices.Clone(c.Path)
		if len(m.Path) == 0 {
			return nil, fmt.Errorf("metadata %q: path must not be empty", c.Filter)
		}
		value, err := copyValueMatcher(c.Value)
		m.Value = value
		return &m, err
	}
	return nil, fmt.Errorf("unknown clause %T", c)
}
