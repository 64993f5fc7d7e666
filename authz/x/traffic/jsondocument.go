package traffic

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
)

// isDocument knows JSON that is no line a value: with an object on several lines, as jq and editors write it, so that its first line ends in a bracket that
// opens; or all in one long line, as log services answer.
func isJSONDocument(start []byte) bool {
	start = bytes.TrimLeft(start, " \t\r\n")
	if len(start) == 0 || start[0] != '[' && start[0] != '{' {
		return false
	}
	first, _, more := bytes.Cut(start, []byte("\n"))
	first = bytes.TrimSpace(first)
	return more && (bytes.HasSuffix(first, []byte("{")) || bytes.HasSuffix(first, []byte("["))) ||
		!more && len(start) > sniffSize/2
}

// compacted reads indented JSON as a line for each object: of an array for each of its elements.
type jsonLinesReader struct {
	decoder  *json.Decoder
	inArray  bool // an array
	buffered bytes.Buffer
}

func (c *jsonLinesReader) Read(p []byte) (int, error) {
	for c.buffered.Len() == 0 {
		if err := c.next(); err != nil {
			return 0, err
		}
	}
	return c.buffered.Read(p)
}

func (c *jsonLinesReader) next() error {
	if c.inArray && !c.decoder.More() {
		c.inArray = false
		_, err := c.decoder.Token() // the end of the array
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

// peek is the first byte of the next value.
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

// unfinished is the end of a file within a value.
func toUnexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
