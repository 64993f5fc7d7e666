package redact

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

const (
	// maxMessageBytes limits the cost of searching a message. Logs show less.
	maxMessageBytes = 600
	// minWordBytes is the length of the shortest word that is removed. Shorter
	// ones are poor credentials, and would match status codes and line numbers.
	minWordBytes = 4
	// minEmbeddedBytes is the length from which a word is also removed from the
	// middle of another. A shorter word could be there by chance.
	minEmbeddedBytes = 8
	// prefixBytes is how much of a word must match, because the author of a
	// message may have truncated it.
	prefixBytes = 16
	// separators end a word, both in a value and in a message.
	separators = " \t\r\n;&,=?\"\\"
	// removed marks a removed word until [Message.String] expands it. It is too
	// short for a later word to match.
	removed = "\x00"
)

// A Message is text that may quote a request, such as the error of a script or
// an application. Its methods remove the request's values. They cannot find a
// value that the author has transformed, so the proxy's own sentences must not
// quote values in the first place.
type Message struct{ text string }

// NewMessage returns a Message with up to 600 bytes of text.
func NewMessage(text string) Message {
	if len(text) > maxMessageBytes {
		// A word that is cut could be too short to be recognized.
		text = text[:strings.LastIndexAny(text[:maxMessageBytes], separators)+1] + "…"
	}
	return Message{text}
}

// String returns the text, with a [Placeholder] for each removed word.
func (m *Message) String() string { return strings.ReplaceAll(m.text, removed, Placeholder) }

// RemoveHeader removes the words of a header's value, unless the header is
// harmless. name must be in lowercase.
func (m *Message) RemoveHeader(name, value string) {
	if IsHarmlessHeader(name) && MaskJWTs(value) == value {
		return
	}
	switch name {
	case ":path", "x-envoy-original-path":
		path, query, _ := strings.Cut(value, "?")
		if start, end := encodedQueryMark(path); start >= 0 {
			m.removeWords(path[end:])
			m.removePairs(pathnorm.Decode(path[end:]), "&")
		}
		for segment := range strings.SplitSeq(path, "/") {
			if i := parametersIndex(segment); i >= 0 {
				m.removePairs(segment[i:], ";")
			}
		}
		m.removePairs(query, "&")
	case "cookie":
		m.removePairs(value, ";")
	default:
		m.removeWords(value)
	}
}

// removePairs removes the values in a list of NAME=VALUE pairs, both as they
// were sent and decoded.
func (m *Message) removePairs(list, separator string) {
	for pair := range strings.SplitSeq(list, separator) {
		_, value, _ := strings.Cut(pair, "=")
		if strings.Trim(value, "=") == "" { // a value without a name, possibly with base64 padding
			value = pair
		}
		m.removeWords(value)
		for _, encoded := range [...]string{value, strings.ReplaceAll(value, "+", " ")} {
			if decoded := pathnorm.Decode(encoded); decoded != value {
				m.removeWords(decoded)
			}
		}
	}
}

func (m *Message) removeWords(value string) {
	for word := range strings.FieldsFuncSeq(value, func(r rune) bool { return strings.ContainsRune(separators, r) }) {
		if len(word) >= minWordBytes {
			m.removeWord(word[:min(len(word), prefixBytes)])
		}
		// A message may quote only the secret of USER:SECRET.
		_, secret, _ := strings.Cut(word, ":")
		isAddress := strings.HasPrefix(secret, "//") || strings.Trim(secret, "0123456789") == ""
		if len(secret) >= minWordBytes && !isAddress {
			m.removeWord(secret[:min(len(secret), prefixBytes)])
		}
	}
}

// removeWord removes each word of the message that contains part.
func (m *Message) removeWord(part string) {
	for from := 0; ; {
		i := strings.Index(m.text[from:], part)
		if i < 0 {
			return
		}
		start := from + i
		end := start + len(part)
		if len(part) < minEmbeddedBytes && (m.isAlphanumeric(start-1) || m.isAlphanumeric(end)) {
			from = end
			continue
		}
		start = strings.LastIndexAny(m.text[:start], separators) + 1
		rest := ""
		if n := strings.IndexAny(m.text[end:], separators); n >= 0 {
			rest = m.text[end+n:]
		}
		m.text = m.text[:start] + removed + rest
		from = start
	}
}

func (m *Message) isAlphanumeric(i int) bool {
	if i < 0 || i >= len(m.text) {
		return false
	}
	c := m.text[i]
	return ('0' <= c && c <= '9') || ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
}
