package header

// Case says how the names of fields are written in HTTP/1.1 (http_protocol_options.header_key_format). The zero value: in lower case, as
// everywhere else. Names mean the same in any case (RFC 9110, 5.1), but there are old clients and servers that need "X-Foo" as written.
type CaseFormat struct {
	// Keep makes heads that come remember how their names were written; whoever sends such a head on writes them so (preserve_case).
	// ProperAdded: names that it did not have are written Like-This.
	Preserve, ProperCaseAdded bool
	// Proper writes names Like-This in heads that remember nothing (proper_case_words).
	ProperCase bool
}

// Spelling is how the names of one head are written in HTTP/1.1. nil: in lower case. It is not changed once it is made, so copies of a head
// may share it.
type NameCasing struct {
	original   map[string]string // by the name in lower case
	properCase bool              // the others are written Like-This
}

// ProperCase writes all names Like-This.
var ProperCase = &NameCasing{properCase: true}

// NewSpelling makes an empty Spelling. properOthers: names that are not in it are written Like-This, and not in lower case.
func NewNameCasing(properOthers bool) *NameCasing {
	return &NameCasing{original: map[string]string{}, properCase: properOthers}
}

// Add notes how a name was written. Of a name that comes twice the first form counts, as in Envoy.
func (s *NameCasing) Add(lower, written string) {
	if _, ok := s.original[lower]; !ok {
		s.original[lower] = written
	}
}

// Of returns a name, given in lower case, as it is to be written.
func (s *NameCasing) Format(name string) string {
	if s == nil {
		return name
	}
	if w, ok := s.original[name]; ok {
		return w
	}
	if !s.properCase {
		return name
	}
	b := []byte(name)
	for i, c := range b {
		if 'a' <= c && c <= 'z' && (i == 0 || !isWordByte(name[i-1])) {
			b[i] = c - 'a' + 'A'
		}
	}
	return string(b)
}

func isWordByte(c byte) bool { return 'a' <= c && c <= 'z' || '0' <= c && c <= '9' }
