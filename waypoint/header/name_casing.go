package header

// CaseFormat configures the letter case of header names in HTTP/1.1
// (http_protocol_options.header_key_format). The zero value selects lower case.
// Header names are case-insensitive (RFC 9110, 5.1), but some old clients and
// servers need "X-Foo" exactly as it was sent.
type CaseFormat struct {
	// If Preserve is true, received messages record the original case of their
	// header names, and are forwarded with that case (preserve_case). If
	// ProperCaseAddedHeaders is also true, headers that are added later are
	// written Like-This.
	Preserve, ProperCaseAddedHeaders bool
	// If ProperCase is true, names are written Like-This in messages that did
	// not record their original case (proper_case_words).
	ProperCase bool
}

// A NameCasing holds the letter case in which the header names of one message
// are written in HTTP/1.1. A nil NameCasing selects lower case. It is immutable
// once built, so copies of a message may share it.
type NameCasing struct {
	originalByLowerName map[string]string // keyed by lower-case name
	properCase          bool              // write other names Like-This
}

// ProperCase is a [NameCasing] that writes all names Like-This.
var ProperCase = &NameCasing{properCase: true}

// NewNameCasing returns an empty NameCasing. Names that are not added to it are
// written Like-This if properOthers is true, and in lower case otherwise.
func NewNameCasing(properOthers bool) *NameCasing {
	return &NameCasing{originalByLowerName: map[string]string{}, properCase: properOthers}
}

// Add records the original spelling of a header name. The first argument is the
// name in lowercase, and the second is the name as it was received. As in
// Envoy, the first spelling of a repeated name is used.
func (s *NameCasing) Add(lower, written string) {
	if _, ok := s.originalByLowerName[lower]; !ok {
		s.originalByLowerName[lower] = written
	}
}

// Format returns the lower-case header name in the case in which it must be
// written.
func (s *NameCasing) Format(name string) string {
	if s == nil {
		return name
	}
	if w, ok := s.originalByLowerName[name]; ok {
		return w
	}
	if !s.properCase {
		return name
	}
	b := []byte(name)
	for i, c := range b {
		if 'a' <= c && c <= 'z' && (i == 0 || !isLowerAlphanumeric(name[i-1])) {
			b[i] = c - 'a' + 'A'
		}
	}
	return string(b)
}

func isLowerAlphanumeric(c byte) bool { return 'a' <= c && c <= 'z' || '0' <= c && c <= '9' }
