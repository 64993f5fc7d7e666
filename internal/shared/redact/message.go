package redact

import (
	"iter"
	"slices"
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
	// longValueBytes is the length from which it pays to notice a repeated header.
	longValueBytes = 256
)

// A Message is text that may quote a request, such as the error of a script or
// an application. Its methods remove the request's values. They cannot find a
// value that the author has transformed, so the proxy's own sentences must not
// quote values in the first place.
type Message struct {
	text  string
	index messageIndex
	// removed has a position in each word to remove.
	removed positionSet
	// longHeaders holds names and values that have been removed. A caller passes a request
	// both as it was received and as it is now.
	longHeaders [][2]string
}

// NewMessage returns a Message with up to 600 bytes of text.
func NewMessage(text string) Message {
	if len(text) > maxMessageBytes {
		// A word that is cut could be too short to be recognized.
		text = text[:strings.LastIndexAny(text[:maxMessageBytes], separators)+1] + "…"
	}
	return Message{text: text, index: newMessageIndex(text)}
}

// String returns the text, with a [Placeholder] for each removed word.
func (m *Message) String() string {
	if m.removed == (positionSet{}) {
		return m.text
	}
	var b strings.Builder
	copied := 0
	for start, end := range words(m.text) {
		for i := start; i < end; i++ {
			if m.removed.has(i) {
				b.WriteString(m.text[copied:start])
				b.WriteString(Placeholder)
				copied = end
				break
			}
		}
	}
	return b.String() + m.text[copied:]
}

// words yields the start and end of each text between separators.
func words(text string) iter.Seq2[int, int] {
	return func(yield func(start, end int) bool) {
		for i := 0; i < len(text); i++ {
			start := i
			for i < len(text) && !separatorBytes[text[i]] {
				i++
			}
			if i > start && !yield(start, i) {
				return
			}
		}
	}
}

var separatorBytes = func() (t [256]bool) {
	for _, c := range []byte(separators) {
		t[c] = true
	}
	return t
}()

// RemoveHeader removes the words of a header's value, unless the header is
// harmless. name must be in lowercase.
func (m *Message) RemoveHeader(name, value string) {
	if IsHarmlessHeader(name) && MaskValue(value) == value {
		return
	}
	if header := [2]string{name, value}; len(value) >= longValueBytes {
		if slices.Contains(m.longHeaders, header) {
			return
		}
		m.longHeaders = append(m.longHeaders, header)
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
		if len(pair) < minWordBytes {
			continue
		}
		_, value, _ := strings.Cut(pair, "=")
		if strings.Trim(value, "=") == "" { // a value without a name, possibly with base64 padding
			value = pair
		}
		m.removeWords(value)
		if strings.Contains(value, "%") {
			m.removeWords(pathnorm.Decode(value))
		}
		if strings.Contains(value, "+") { // a space in a form
			for part := range strings.SplitSeq(value, "+") {
				m.removeWords(pathnorm.Decode(part))
			}
		}
	}
}

func (m *Message) removeWords(value string) {
	for start, end := range words(value) {
		word := value[start:end]
		if len(word) < minWordBytes {
			continue
		}
		m.removeWord(word)

		// A message may quote only the secret of USER:SECRET.
		_, secret, _ := strings.Cut(word, ":")
		if len(secret) < minWordBytes {
			continue
		}
		isAddress := strings.HasPrefix(secret, "//") || isNumber(secret)
		if !isAddress {
			m.removeWord(secret)
		}
	}
}

// removeWord removes each word of the message that contains the start of word.
func (m *Message) removeWord(word string) {
	part := word[:min(len(word), prefixBytes)]
	m.index.find(part, len(part) < minEmbeddedBytes, &m.removed)
}
