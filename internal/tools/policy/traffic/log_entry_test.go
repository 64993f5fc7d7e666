package traffic

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMalformedRequestIsNoConnection(t *testing.T) {
	const format = "%REQ(:METHOD)% %REQ(:PATH)% %PROTOCOL% %RESPONSE_CODE% %DOWNSTREAM_LOCAL_ADDRESS%"
	const object = `{"method":null,"path":null,"downstream_local_address":"10.0.0.1:80",`
	for line, want := range map[string]int{
		"- - - 0 10.0.0.1:80":                                            1,
		"- - HTTP/1.1 400 10.0.0.1:80":                                   0,
		"- - HTTP/2 0 10.0.0.1:80":                                       0,
		object + `"response_code":0}`:                                    1,
		object + `"response_code":431}`:                                  0,
		object + `"response_code_details":"http2.invalid.header.field"}`: 0,
	} {
		r, connections := testutil.Must(NewLogReader(LogReaderOptions{Format: format})), 0
		testutil.NoError(t, r.Read("log", strings.NewReader(line), func(*LogEntry) { connections++ }))
		if connections != want || r.Stats.InvalidRequests != 1-want {
			t.Errorf("%s: %d connections and %d malformed requests, want %d and %d",
				line, connections, r.Stats.InvalidRequests, want, 1-want)
		}
	}
}
