package grpcweb

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// FuzzTextBody verifies that the result for a grpc-web-text request does not
// depend on how the network splits it, and that decoding reverses the encoding
// of a response.
func FuzzTextBody(f *testing.F) {
	f.Add(encodeBase64(sampleGRPCFrame)+encodeBase64(emptyFrame), uint8(2))
	f.Add("AA\r\nAA\r\n", uint8(3))
	f.Add("AB==", uint8(0))
	f.Fuzz(func(t *testing.T, body string, size uint8) {
		decode := func(chunks ...string) (string, error) {
			_, x := startCall(t, "application/grpc-web-text")
			return filtertest.RunBodyFilters(x, nil, chunks...)
		}
		chunks := splitChunks(body, int(size)+1)
		want, wantErr := decode(body)
		got, err := decode(chunks...)
		if (err == nil) != (wantErr == nil) || (err == nil && got != want) {
			t.Errorf("decoding %q = %q, %v, want %q, %v as for one chunk", chunks, got, err, want, wantErr)
		}

		encoder := &responseEncoder{useBase64: true}
		for _, chunk := range chunks {
			encoder.encodeFrames([]byte(chunk))
		}
		got, err = decode(string(encoder.encodedBuf))
		if err != nil || got+string(encoder.pendingBase64Input) != body {
			t.Errorf("encoding and decoding %q = %q, %v", chunks, got, err)
		}
	})
}
