package traffic

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"
	"unicode/utf16"
	"unicode/utf8"
)

// decompress returns a log as UTF-8, whatever was done to it for the disk.
func decompress(r *bufio.Reader) (io.Reader, error) {
	head, _ := r.Peek(4) //nolint:errcheck // a shorter file is no compressed one
	switch {
	case bytes.HasPrefix(head, []byte{0x1f, 0x8b}):
		plain, err := gzip.NewReader(r)
		if err != nil {
			return nil, err
		}
		return decode(bufio.NewReader(plain)), nil
	case bytes.HasPrefix(head, []byte("BZh")):
		return decode(bufio.NewReader(bzip2.NewReader(r))), nil
	case bytes.HasPrefix(head, []byte("PK\x03\x04")):
		return nil, errors.New("zip archives and spreadsheets are not supported: extract the file or save it as CSV")
	case bytes.HasPrefix(head, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		return nil, errors.New("zstd compression is not supported; use zstd -dc <file> | waypoint authz … -")
	case bytes.HasPrefix(head, []byte{0xfd, '7', 'z', 'X'}):
		return nil, errors.New("xz compression is not supported; use xz -dc <file> | waypoint authz … -")
	}
	return decode(r), nil
}

// decode returns text as UTF-8.
func decode(r *bufio.Reader) io.Reader {
	head, _ := r.Peek(4) //nolint:errcheck // a shorter file is judged by what it has
	switch {
	case bytes.HasPrefix(head, []byte{0xff, 0xfe}):
		return &utf16Reader{from: r, order: binary.LittleEndian}
	case bytes.HasPrefix(head, []byte{0xfe, 0xff}):
		return &utf16Reader{from: r, order: binary.BigEndian}
	case len(head) == 4 && head[1] == 0 && head[3] == 0 && head[0] != 0: // without a mark: what is ASCII has every other byte 0
		return &utf16Reader{from: r, order: binary.LittleEndian}
	case len(head) == 4 && head[0] == 0 && head[2] == 0 && head[1] != 0:
		return &utf16Reader{from: r, order: binary.BigEndian}
	}
	return r
}

// utf16Reader reads UTF-16 as UTF-8: what PowerShell writes with ">".
type utf16Reader struct {
	from  *bufio.Reader
	order binary.ByteOrder
	ready []byte // not handed on yet
	half  rune   // the first of a surrogate pair, or 0
}

func (u *utf16Reader) Read(p []byte) (int, error) {
	for len(u.ready) < len(p) && len(u.ready) < 4096 {
		var unit [2]byte
		if _, err := io.ReadFull(u.from, unit[:]); err != nil {
			if len(u.ready) == 0 {
				return 0, err
			}
			break
		}
		c := rune(u.order.Uint16(unit[:]))
		if u.half != 0 {
			c, u.half = utf16.DecodeRune(u.half, c), 0
		} else if utf16.IsSurrogate(c) {
			u.half = c
			continue
		}
		u.ready = utf8.AppendRune(u.ready, c)
	}
	n := copy(p, u.ready)
	u.ready = u.ready[n:]
	return n, nil
}

// oldMac reads a file whose lines end in CR alone, as spreadsheets save one for a Macintosh.
type oldMac struct{ from io.Reader }

func (o *oldMac) Read(p []byte) (int, error) {
	n, err := o.from.Read(p)
	for i, c := range p[:n] {
		if c == '\r' {
			p[i] = '\n'
		}
	}
	return n, err
}
