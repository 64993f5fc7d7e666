package traffic

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
)

// isJSONDocument reports whether a log file is a single JSON document rather
// than JSON Lines. start holds the first bytes of the file.
//
// Three layouts are recognized. In indented JSON, as written by jq and editors,
// the first line ends with "{" or "[". In compact JSON, as returned by log
// services, the file is one very long line. An array of objects is a document
// however its lines are broken, because only then does a missing end show.
func isJSONDocument(start []byte) bool {
	start = bytes.TrimLeft(start, " \t\r\n")
	if len(start) == 0 || (start[0] != '[' && start[0] != '{') {
		return false
	}
	if start[0] == '[' && bytes.HasPrefix(bytes.TrimLeft(start[1:], " \t"), []byte("{")) {
		return true
	}
	first, _, more := bytes.Cut(start, []byte("\n"))
	first = bytes.TrimSpace(first)
	return (more && (bytes.HasSuffix(first, []byte("{")) || bytes.HasSuffix(first, []byte("[")))) ||
		(!more && len(start) > formatDetectionBytes/2)
}

// A jsonLinesReader converts a JSON document to JSON Lines. It emits one line
// for each top-level value or, for a top-level array, one line for each
// element.
type jsonLinesReader struct {
	source   *limitReader
	decoder  *jsontext.Decoder
	buffered bytes.Buffer
}

func newJSONLinesReader(document io.Reader) *jsonLinesReader {
	tooLarge := fmt.Errorf("the JSON document exceeds the limit of %d MiB; export the log in smaller parts", maxDocumentBytes>>20)
	source := &limitReader{src: document, err: tooLarge}
	decoder := jsontext.NewDecoder(source, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	return &jsonLinesReader{source: source, decoder: decoder}
}

func (r *jsonLinesReader) Read(p []byte) (int, error) {
	for r.buffered.Len() == 0 {
		if err := r.bufferNextLine(); err != nil {
			return 0, describeJSONError(err)
		}
	}
	return r.buffered.Read(p)
}

// describeJSONError returns err in the user's terms, if it is a syntax error.
func describeJSONError(err error) error {
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return fmt.Errorf("invalid JSON after %d bytes: %w", syntax.ByteOffset, syntax.Err)
	}
	return err
}

func (r *jsonLinesReader) bufferNextLine() error {
	r.source.remainingBytes = maxDocumentBytes
	if next := r.decoder.PeekKind(); next == ']' || (next == '[' && r.decoder.StackDepth() == 0) {
		_, err := r.decoder.ReadToken()
		return err
	}
	value, err := r.decoder.ReadValue()
	if err != nil {
		return err
	}
	if err := json.Compact(&r.buffered, value); err != nil {
		return err
	}
	return r.buffered.WriteByte('\n')
}
