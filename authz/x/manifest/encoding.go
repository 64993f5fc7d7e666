package manifest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"unicode/utf16"
	"unicode/utf8"
)

// toUTF8 returns the text of a file without a byte order mark. Windows saves UTF-16, mostly with one. Anything else that is not UTF-8 is an error: a byte that
// is replaced makes a policy that matches something else, or nothing.
func toUTF8(data []byte) ([]byte, error) {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(data, []byte("\xff\xfe\x00\x00")), bytes.HasPrefix(data, []byte("\x00\x00")):
		return nil, errors.New("unsupported text encoding: save the file as UTF-8")
	case bytes.HasPrefix(data, []byte("\xff\xfe")), len(data) >= 4 && data[1] == 0 && data[3] == 0: // without a mark: what is ASCII has every other byte 0
		order = binary.LittleEndian
	case bytes.HasPrefix(data, []byte("\xfe\xff")), len(data) >= 4 && data[0] == 0 && data[2] == 0:
		order = binary.BigEndian
	}
	if order != nil && len(data)%2 == 0 {
		units := make([]uint16, 0, len(data)/2)
		for i := 0; i < len(data); i += 2 {
			units = append(units, order.Uint16(data[i:]))
		}
		return normalizeLineEndings(bytes.TrimPrefix([]byte(string(utf16.Decode(units))), []byte("\ufeff"))), nil
	}
	data = bytes.TrimPrefix(data, []byte("\ufeff"))
	if !utf8.Valid(data) {
		return nil, errors.New("unsupported text encoding: save the file as UTF-8")
	}
	return normalizeLineEndings(data), nil
}

// withLineFeeds mends a text whose lines end in CR alone. YAML takes that, but documents are found, and lines counted, by LF.
func normalizeLineEndings(text []byte) []byte {
	if bytes.IndexByte(text, '\n') >= 0 {
		return text
	}
	return bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
}

// Text returns the text of a file as people save it, in UTF-8 or UTF-16, as UTF-8 without a byte order mark.
func DecodeText(data []byte) ([]byte, error) { return toUTF8(data) }
