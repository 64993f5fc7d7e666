package manifest

import (
	"bytes"
	"errors"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// DecodeText converts the content of a file to UTF-8. It accepts UTF-16 with a byte
// order mark, which PowerShell writes.
//
// Invalid UTF-8 is an error, because replacing a byte would change the requests that a
// policy matches. So is NUL, which shows another encoding. A line that ends with CR alone
// could hide a document, so that is an error too, but the text is then still returned.
func DecodeText(data []byte) ([]byte, error) {
	text, _, err := transform.Bytes(transform.Chain(unicode.BOMOverride(transform.Nop), encoding.UTF8Validator), data)
	if err != nil || bytes.IndexByte(text, 0) >= 0 {
		return nil, errors.New("unsupported text encoding: save the file as UTF-8")
	}
	for line := range bytes.Lines(text) {
		if err := CheckLineEnd(line); err != nil {
			return text, err
		}
	}
	return text, nil
}

// CheckLineEnd returns an error if line, which was split at LF, holds further lines that
// end with CR alone.
func CheckLineEnd(line []byte) error {
	if bytes.IndexByte(bytes.TrimRight(line, "\r\n"), '\r') >= 0 {
		return errors.New("a line ends with CR alone: save the file with LF or CRLF line ends")
	}
	return nil
}
