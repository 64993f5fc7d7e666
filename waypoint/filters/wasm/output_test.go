package wasm

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

func startQuotingPlugin(t *testing.T, config string) (*httpFilter, *testutil.Buffer) {
	t.Helper()
	log := &testutil.Buffer{}
	c := NewHTTPCompiler(Options{Stats: metrics.NewStats(), Log: log.Logger()})
	f, err := compilePlugin(t, c, "wasm", filePluginConfig(t, "wat/quote.wasm", config))
	testutil.NoError(t, err)
	return f.(*httpFilter), log
}

// takePluginLines returns the messages that a plugin has added to log.
func takePluginLines(log *testutil.Buffer) (lines []string) {
	for line := range strings.Lines(log.Take()) {
		if _, text, ok := strings.Cut(line, `"wasm log: `); ok {
			text, _, _ = strings.Cut(text, `"`)
			lines = append(lines, text)
		}
	}
	return lines
}

func TestOutputIsRedactedOnlyAfterTrap(t *testing.T) {
	// See quote.wat for the letters.
	for config, want := range map[string][]string{
		"q1t": {"panic: (redacted)"},
		"qct": {"panic: (redacted)"},
		"b2t": {"panic: (redacted)"},
		"q2-": {"panic: se", "cret-value"},
		"qc-": {"panic: secret-value"},
	} {
		f, log := startQuotingPlugin(t, config)
		x := filtertest.New("POST", "/", "x-secret: secret-value")
		filtertest.GetFakeCallbacks(x).Body = []byte("body")
		f.Request(x)
		if body := filtertest.GetFakeCallbacks(x).BodySource; body != nil {
			_, _ = body.Read(make([]byte, 8)) // it fails if the plugin traps
		}
		if got := takePluginLines(log); !slices.Equal(got, want) {
			t.Errorf("%s: the plugin logged %q, want %q", config, got, want)
		}
	}
}

func TestHeldOutput(t *testing.T) {
	f, log := startQuotingPlugin(t, "---")
	in := lockSoleInstance(t, f)
	defer in.unlock()
	in.currentStream = &streamContext{exchange: filtertest.New("GET", "/?key=secret-value"), synchronous: true}
	defer func() { in.currentStream = nil }()
	write := func(level slog.Level, text string) { _, _ = outputWriter{in, level}.Write([]byte(text)) }
	check := func(step string, want ...string) {
		t.Helper()
		if got := takePluginLines(log); !slices.Equal(got, want) {
			t.Errorf("%s: the plugin logged %q, want %q", step, got, want)
		}
	}
	write(slog.LevelInfo, "one")
	write(slog.LevelError, "two secret-value\n\nthree")
	check("below the limit")
	write(slog.LevelError, strings.Repeat("\n", maxHeldOutputBytes))
	check("above the limit", "one", "two (redacted)", "three")
	write(slog.LevelInfo, "four")
	check("below the limit again")
	in.isStartingUp = true
	write(slog.LevelInfo, "five")
	in.isStartingUp = false
	check("during startup", "four", "five")
}
