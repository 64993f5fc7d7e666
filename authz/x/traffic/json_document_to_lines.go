package traffic

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
)

// isJSONDocument reports whether a log file is a single JSON document rather
// than JSON Lines. start holds the first bytes of the file.
//
// Two layouts are recognized. In indented JSON, as written by jq and editors,
// the first line ends with "{" or "[". In compact JSON, as returned by log
// services, the file is one very long line.
func isJSONDocument(start []byte) bool {
	start = bytes.TrimLeft(start, " \t\r\n")
	if len(start) == 0 || start[0] != '[' && start[0] != '{' {
		return false
	}
	first, _, more := bytes.Cut(start, []byte("\n"))
	first = bytes.TrimSpace(first)
	return more && (bytes.HasSuffix(first, []byte("{")) || bytes.HasSuffix(first, []byte("["))) ||
		!more && len(start) > formatDetectionBytes/2
}

// A jsonLinesReader converts a JSON document to JSON Lines. It emits one line
// for each top-level value or, for a top-level array, one line for each
// element.
type jsonLinesReader struct {
	decoder  *json.Decoder
	inArray  bool // inside a top-level array
	buffered bytes.Buffer
}

func (c *jsonLinesReader) Read(p []byte) (int, error) {
	for c.buffered.Len() == 0 {
		if err := c.bufferNextLine(); err != nil {
			return 0, err
		}
	}
	return c.buffered.Read(p)
}

func (c *jsonLinesReader) bufferNextLine() error {
	if c.inArray && !c.decoder.More() {
		c.inArray = false
		_, err := c.decoder.Token() // the closing bracket
		return toUnexpectedEOF(err)
	}
	var value json.RawMessage
	if !c.inArray {
		if start, err := c.peek(); err != nil || start == '[' {
			c.inArray = err == nil
			if err == nil {
				_, err = c.decoder.Token()
			}
			return err
		}
	}
	if err := c.decoder.Decode(&value); err != nil {
		return toUnexpectedEOF(err)
	}
	if err := json.Compact(&c.buffered, value); err != nil {
		return err
	}
	return c.buffered.WriteByte('\n')
}

// peek returns the first byte of the next value without consuming it.
func (c *jsonLinesReader) peek() (byte, error) {
	if !c.decoder.More() {
		return 0, io.EOF
	}
	rest := make([]byte, 64)
	n, err := c.decoder.Buffered().Read(rest)
	if err != nil {
		return 0, err
	}
	if rest = bytes.TrimSpace(rest[:n]); len(rest) == 0 {
		return 0, io.ErrUnexpectedEOF
	}
	return rest[0], nil
}

// toUnexpectedEOF converts io.EOF to io.ErrUnexpectedEOF, for input that ends
// within a value.
func toUnexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
