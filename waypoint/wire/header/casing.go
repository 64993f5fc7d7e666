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
	originalByLowerName map[string]string
	properCase          bool // write other names Like-This
}

// TitleCase is a [NameCasing] that capitalizes each word of every header name,
// as in "Content-Type".
var TitleCase = &NameCasing{properCase: true}

// NewNameCasing returns a NameCasing with no recorded header names. If
// properOthers is true, unrecorded names are written with each word
// capitalized, as in "Content-Type". Otherwise they are written in lower case.
func NewNameCasing(properOthers bool) *NameCasing {
	return &NameCasing{originalByLowerName: map[string]string{}, properCase: properOthers}
}

// Add records the original spelling of a header name. lower is the name in
// lowercase, and written is the name as it was received. As in Envoy, the first
// spelling of a repeated name is used.
func (nc *NameCasing) Add(lower, written string) {
	if _, ok := nc.originalByLowerName[lower]; !ok {
		nc.originalByLowerName[lower] = written
	}
}

// Format converts a lower-case header name to the letter case in which it must
// be sent.
func (nc *NameCasing) Format(name string) string {
	if nc == nil {
		return name
	}
	if w, ok := nc.originalByLowerName[name]; ok {
		return w
	}
	if !nc.properCase {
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

func isLowerAlphanumeric(c byte) bool { return ('a' <= c && c <= 'z') || ('0' <= c && c <= '9') }
