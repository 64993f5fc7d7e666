package fetch

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"path"
)

// extractModuleFromArchive returns the module in the file b, which may be
// packed with gzip or tar. Only the first file of a tar archive is used.
func extractModuleFromArchive(b []byte, limit int64) ([]byte, error) {
	for range 3 { // tar in gzip, plus one more level
		switch {
		case bytes.HasPrefix(b, []byte{0x1f, 0x8b}):
			r, err := gzip.NewReader(bytes.NewReader(b))
			if err != nil {
				return nil, fmt.Errorf("gzip: %w", err)
			}
			if b, err = readLimited(r, limit); err != nil {
				return nil, fmt.Errorf("gzip: %w", err)
			}
		case len(b) > 262 && string(b[257:262]) == "ustar":
			r := tar.NewReader(bytes.NewReader(b))
			if _, err := r.Next(); err != nil {
				return nil, fmt.Errorf("tar: %w", err)
			}
			var err error
			if b, err = readLimited(r, limit); err != nil {
				return nil, fmt.Errorf("tar: %w", err)
			}
		default:
			return b, nil
		}
	}
	return b, nil
}

// tarOverhead is the number of bytes by which an image layer may exceed the
// module size limit, to leave space for tar headers and other small files.
const tarOverhead = 1 << 20

// extractFromLayer returns the file plugin.wasm from an image layer, which is a
// gzipped tar archive.
func extractFromLayer(layer io.Reader, limit int64) ([]byte, error) {
	z, err := gzip.NewReader(layer)
	if err != nil {
		return nil, err
	}
	limited := &io.LimitedReader{R: z, N: limit + tarOverhead}
	r := tar.NewReader(limited)
	for {
		h, err := r.Next()
		switch {
		case limited.N <= 0:
			return nil, &TooLargeError{limit}
		case err == io.EOF:
			return nil, errors.New("image does not contain plugin.wasm")
		case err != nil:
			return nil, err
		case path.Base(h.Name) == "plugin.wasm" && h.Size > limit:
			return nil, &TooLargeError{limit}
		case path.Base(h.Name) == "plugin.wasm":
			return readLimited(r, limit)
		}
	}
}
