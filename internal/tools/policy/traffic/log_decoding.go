package traffic

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"io"
)

// decompress undoes the gzip or bzip2 compression of r, if it has any.
func decompress(r *bufio.Reader) (io.Reader, error) {
	magic, _ := r.Peek(3) //nolint:errcheck // a shorter file is not compressed
	switch {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		return gzip.NewReader(r)
	case bytes.HasPrefix(magic, []byte("BZh")):
		return bzip2.NewReader(r), nil
	}
	return r, nil
}
