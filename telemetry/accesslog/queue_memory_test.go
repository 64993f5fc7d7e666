package accesslog

import (
	"runtime"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// TestQueuedEntriesDoNotRetainHeaderBlock verifies that a queued log entry
// copies the header values that it needs. All headers of a request are
// substrings of one string, so 4 MiB of entries could otherwise retain half a
// gigabyte of a hostile client's headers.
func TestQueuedEntriesDoNotRetainHeaderBlock(t *testing.T) {
	for name, logger := range map[string]string{
		"als": httpALSLoggerJSON, "tcp": tcpALSLoggerJSON, "otel": strings.Replace(otelLoggerJSON, `"body":`,
			`"custom_tags":[{"tag":"team","request_header":{"name":"x-team"}}],"body":`, 1),
	} {
		t.Run(name, func(t *testing.T) {
			l := listenLoopback(t)
			defer func() { _ = l.Close() }() // the listener never accepts
			s := newTestServices(t, l.Addr().String(), ServiceOptions{Timeout: time.Hour})
			logs := mustCompileLoggers(t, s, logger)
			collected := make(chan struct{})
			func() {
				memory := new([64 << 10]byte)
				for i := range memory {
					memory[i] = 'a'
				}
				runtime.AddCleanup(memory, func(c chan struct{}) { close(c) }, collected)
				head := unsafe.String(&memory[0], len(memory))
				r := sampleRecord()
				r.Method = head[:3]
				r.Path = head[3:9]
				r.Authority = head[9:20]
				r.Scheme = head[20:24]
				r.RequestID = head[24:60]
				r.RequestHeaders = fakeHeaders{
					"x-team": head[60:70], "user-agent": head[70:80], "referer": head[80:90],
					"x-forwarded-for": head[90:99],
				}
				r.RequestedServerName = head[100:110]
				r.ResponseCodeDetails = head[110:120]
				r.ConnectionTerminationDetails = head[120:130]
				r.FilterState = constantFilterState(head[130:140])
				logs.Log(&r)
			}()
			for range 100 {
				runtime.GC()
				select {
				case <-collected:
					return
				case <-time.After(10 * time.Millisecond):
				}
			}
			t.Error("the queued entry retains the request headers, want them collected")
		})
	}
}

// constantFilterState is a filter state that returns the same string for every
// key.
type constantFilterState string

func (s constantFilterState) Plain(string) (string, bool)         { return string(s), true }
func (s constantFilterState) Field(string, string) (string, bool) { return "", false }

var _ telemetry.FilterState = constantFilterState("")
