package accesslog

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/fluentd/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/stream/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

func parseAccessLog(t *testing.T, src string) *accesslogv3.AccessLog {
	t.Helper()
	return testutil.FromJSON(t, &accesslogv3.AccessLog{}, src)
}

func fileLoggerJSON(path, fields string) string {
	return `{"name":"envoy.access_loggers.file",` + fields +
		`"typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
	"path":"` + path +
		`","log_format":{"text_format_source":{"inline_string":"%RESPONSE_CODE% %REQ(:PATH)% %RESPONSE_FLAGS%\n"}}}}`
}

// loggedPaths compiles a stdout logger with the given filter and logs the
// records. It returns the space-separated paths of the records that were
// written, and the unsupported settings that Compile reported.
func loggedPaths(t *testing.T, filter string, records ...telemetry.Record) (paths string, unsupported []string) {
	t.Helper()
	out := &testutil.Buffer{}
	files := NewFiles(FileOptions{Stdout: out})
	if filter != "" {
		filter = `"filter":` + filter + `,`
	}
	logs, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, fileLoggerJSON("/dev/stdout", filter))},
		Outputs{Files: files}, format.Options{})
	for i := range records {
		logs.Log(&records[i])
	}
	files.Close()
	var got []string
	for _, line := range strings.Split(strings.TrimSpace(out.String()), "\n") {
		if f := strings.Fields(line); len(f) > 1 {
			got = append(got, f[1])
		}
	}
	return strings.Join(got, " "), unsupported
}

type headerMap map[string]string

func (h headerMap) Get(name string) (string, bool) {
	v, ok := h[name]
	return v, ok
}

// TestFiltersSelectRecords verifies which of five sample requests each type of
// access log filter selects.
func TestFiltersSelectRecords(t *testing.T) {
	records := []telemetry.Record{
		{
			Path:           "/ok",
			ResponseCode:   200,
			Duration:       telemetry.MillisOf(time.Second),
			RequestHeaders: headerMap{"x-team": "blue"},
		},
		{Path: "/nr", ResponseCode: 404, Flags: telemetry.FlagsOf(telemetry.FlagNoRouteFound)},
		{
			Path:         "/uf",
			ResponseCode: 503,
			Flags: telemetry.FlagsOf(telemetry.FlagUpstreamConnectionFailure,
				telemetry.FlagUpstreamRetryLimitExceeded),
		},
		{Path: "/hc", ResponseCode: 200, RequestHeaders: headerMap{"x-team": "Blue-2"}},
		{Path: "/grpc", ResponseCode: 200, GRPC: true, GRPCStatus: telemetry.GRPC(7)},
	}
	status := func(op, v string) string {
		return `{"status_code_filter":{"comparison":{"op":"` + op + `","value":{"default_value":` + v +
			`,"runtime_key":"x"}}}}`
	}
	expression := func(e string) string {
		return `{"extension_filter":{"name":"cel","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.filters.cel.v3.ExpressionFilter","expression":` + strconv.Quote(e) + `}}}`
	}
	for _, c := range []struct{ name, filter, want, report string }{
		{"none", "", "/ok /nr /uf /hc /grpc", ""},
		{"as on connect_terminate", status("GE", "400"), "/nr /uf", ""},
		{"EQ", status("EQ", "404"), "/nr", ""},
		{"LE", status("LE", "404"), "/ok /nr /hc /grpc", ""},
		{"NE", status("NE", "200"), "/nr /uf", ""},
		{"as on connect_originate", `{"response_flag_filter":{"flags":["UF"]}}`, "/uf", ""},
		{"as on listeners", `{"response_flag_filter":{"flags":["NR"]}}`, "/nr", ""},
		{"any flag", `{"response_flag_filter":{}}`, "/nr /uf", ""},
		{
			"and", `{"and_filter":{"filters":[` + status("GE", "400") + `,{"response_flag_filter":{"flags":["NR"]}}]}}`,
			"/nr", "",
		},
		{
			"or", `{"or_filter":{"filters":[` + status("GE", "500") + `,{"response_flag_filter":{"flags":["NR"]}}]}}`,
			"/nr /uf", "",
		},
		{"not_health_check", `{"not_health_check_filter":{}}`, "/ok /nr /uf /hc /grpc", ""},
		{
			"duration", `{"duration_filter":{"comparison":{"op":"GE","value":{"default_value":1000,"runtime_key":"x"}}}}`, "/ok", "",
		},
		{"grpc status", `{"grpc_status_filter":{"statuses":["PERMISSION_DENIED"]}}`, "/grpc", ""},
		{
			"grpc status, excluded",
			`{"grpc_status_filter":{"statuses":["PERMISSION_DENIED","UNAVAILABLE"],"exclude":true}}`, "/ok /nr /hc", "",
		},
		{"header present", `{"header_filter":{"header":{"name":"x-team","present_match":true}}}`, "/ok /hc", ""},
		{"header absent", `{"header_filter":{"header":{"name":"x-team","present_match":false}}}`, "/nr /uf /grpc", ""},
		{
			"header prefix",
			`{"header_filter":{"header":{"name":"X-Team","string_match":{"prefix":"blue","ignore_case":true}}}}`,
			"/ok /hc", "",
		},
		{
			"header regex is anchored",
			`{"header_filter":{"header":{"name":"x-team","string_match":{"safe_regex":{"regex":"bl.e"}}}}}`, "/ok", "",
		},
		{
			"header, inverted",
			`{"header_filter":{"header":{"name":"x-team","invert_match":true,"string_match":{"exact":"blue"}}}}`,
			"/hc", "",
		},
		{"pseudo-header", `{"header_filter":{"header":{"name":":path","string_match":{"exact":"/ok"}}}}`, "/ok", ""},
		{"as of Telemetry filter.expression", expression("response.code >= 400"), "/nr /uf", ""},
		{"CEL by header", expression("request.headers['x-team'].startsWith('blue')"), "/ok", ""},
		{
			"CEL and status", `{"and_filter":{"filters":[` + status("GE", "400") + `,` +
				expression("response.code != 404") + `]}}`, "/uf", "",
		},
		{"CEL that is no bool", expression("request.path"), "", ""},
		{
			"CEL by an attribute that is never there", expression("request.pth == '/ok' || response.code == 404"),
			"/nr", "expression: attribute request.pth",
		},
		{
			"CEL with a function that nobody knows", expression("request.path.lower() == '/ok'"),
			"/ok /nr /uf /hc /grpc", `unknown function "lower"; all requests are logged`,
		},
		{
			"CEL that does not parse", expression("request.path =="), "/ok /nr /uf /hc /grpc",
			"expression: CEL expression",
		},
		{"another extension", `{"extension_filter":{"name":"x"}}`, "/ok /nr /uf /hc /grpc", "extension_filter x"},
		{
			"another extension and status", `{"and_filter":{"filters":[` + status("GE", "400") +
				`,{"extension_filter":{"name":"x"}}]}}`, "/nr /uf", "extension_filter x",
		},
		{"traceable", `{"traceable_filter":{}}`, "", ""},
		{"header range", `{"header_filter":{"header":{"name":"x-team","range_match":{"start":1,"end":2}}}}`, "", ""},
	} {
		got, unsupported := loggedPaths(t, c.filter, records...)
		if got != c.want {
			t.Errorf("%s: logged %q, want %q", c.name, got, c.want)
		}
		if all := strings.Join(unsupported, "\n"); (c.report == "" && all != "") || !strings.Contains(all, c.report) {
			t.Errorf("%s: reported %q, want %q in it", c.name, all, c.report)
		}
	}
}

// TestCompileReportsUnsupportedConfig verifies that invalid or unsupported
// configuration is reported with its position and field, and does not make
// Compile fail.
func TestCompileReportsUnsupportedConfig(t *testing.T) {
	files := NewFiles(FileOptions{Stdout: io.Discard})
	defer files.Close()
	for _, c := range []struct{ log, want string }{
		{
			strings.Replace(fileLoggerJSON("/dev/stdout", ""), "RESPONSE_FLAGS", "NO_SUCH", 1),
			"access_log[0] envoy.access_loggers.file: log_format: operator %NO_SUCH%",
		},
		{fileLoggerJSON("/no/such/dir/log", ""), "access_log[0] envoy.access_loggers.file: path: "},
		{
			fileLoggerJSON("/dev/stdout", `"filter":{"response_flag_filter":{"flags":["XX"]}},`),
			"response_flag_filter.flags",
		},
		{
			fileLoggerJSON("/dev/stdout",
				`"filter":{"header_filter":{"header":{"name":"a","string_match":{"safe_regex":{"regex":"("}}}}},`),
			`header_filter "a"`,
		},
	} {
		_, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, c.log)}, Outputs{Files: files},
			format.Options{})
		if !strings.Contains(strings.Join(unsupported, "\n"), c.want) {
			t.Errorf("reported %q, want %q in it", unsupported, c.want)
		}
	}
	fluentd := `{"name":"envoy.access_loggers.fluentd","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.fluentd.v3.FluentdAccessLogConfig"}}`
	cel := strings.Replace(fileLoggerJSON("/dev/stdout", ""), "RESPONSE_FLAGS", "CEL(request.pth)", 1)
	logs, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, fluentd), parseAccessLog(t, cel)},
		Outputs{Files: files}, format.Options{})
	if len(unsupported) != 2 {
		t.Fatalf("unsupported settings = %q, want two", unsupported)
	}
	if !strings.Contains(unsupported[0], "FluentdAccessLogConfig") {
		t.Errorf(`first unsupported setting = %q, want it to contain "FluentdAccessLogConfig"`, unsupported[0])
	}
	for _, want := range []string{"access_log[1]", "%CEL%: attribute request.pth"} {
		if !strings.Contains(unsupported[1], want) {
			t.Errorf("second unsupported setting = %q, want it to contain %q", unsupported[1], want)
		}
	}
	if logs.Empty() || !(*Logs)(nil).Empty() {
		t.Error("Empty() is true for the compiled logs or false for nil, want the opposite")
	}
	(*Logs)(nil).Log(&telemetry.Record{}) // must not panic
}

func TestJSONFormatAndStreamLoggers(t *testing.T) {
	out, errs := &testutil.Buffer{}, &testutil.Buffer{}
	files := NewFiles(FileOptions{Stdout: out, Stderr: errs})
	logs, unsupported := Compile([]*accesslogv3.AccessLog{
		parseAccessLog(t,
			`{"name":"a","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StdoutAccessLog","log_format":{"json_format":{"code":"%RESPONSE_CODE%","path":"%REQ(:PATH)%"}}}}`),
		parseAccessLog(t,
			`{"name":"b","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.stream.v3.StderrAccessLog"}}`),
	}, Outputs{Files: files}, format.Options{})
	if len(unsupported) > 0 {
		t.Fatalf("unsupported settings = %v, want none", unsupported)
	}
	logs.Log(&telemetry.Record{ResponseCode: 204, Method: "PUT"})
	files.Close()
	if got, want := out.String(), "{\"code\":204,\"path\":null}\n"; got != want {
		t.Errorf("stdout %q, want %q", got, want)
	}
	if got := errs.String(); !strings.Contains(got, `"PUT - -" 204 - 0 0 - - "-"`) {
		t.Errorf("line in the default format = %q, want the PUT request with status 204", got)
	}
}

// TestSharedFileSurvivesRotation verifies that two configurations share one
// file, that logging continues after the file is rotated, and that lines are
// flushed without a call to Close.
func TestSharedFileSurvivesRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	files := NewFiles(FileOptions{FlushInterval: 10 * time.Millisecond})
	var all []*Logs
	for range 2 {
		logs, _ := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, fileLoggerJSON(path, ""))}, Outputs{Files: files},
			format.Options{})
		all = append(all, logs)
	}
	all[0].Log(&telemetry.Record{ResponseCode: 200, Path: "/1"})
	testutil.WaitFor(t, "the first line", func() bool {
		b, _ := os.ReadFile(path)
		return string(b) == "200 /1 -\n"
	})
	gone := filepath.Join(t.TempDir(), "directory")
	testutil.NoError(t, errors.Join(os.Rename(path, path+".1"), os.Mkdir(gone, 0o700)))
	// A file that cannot be reopened must not prevent the others from being
	// reopened, regardless of the order.
	for i := range 8 {
		if _, err := files.Open(filepath.Join(gone, strconv.Itoa(i))); err != nil {
			t.Fatal(err)
		}
	}
	testutil.NoError(t, os.RemoveAll(gone))
	if err := files.Reopen(); err == nil {
		t.Error("Reopen() in a deleted directory succeeded, want an error")
	}
	all[1].Log(&telemetry.Record{ResponseCode: 200, Path: "/2"})
	files.Close() // flushes
	if b, _ := os.ReadFile(path); string(b) != "200 /2 -\n" {
		t.Errorf("file after the rotation = %q, want only the second line", b)
	}
	all[0].Log(&telemetry.Record{})
	if files.Dropped() != 1 {
		t.Errorf("a line after Close: %d dropped, want 1", files.Dropped())
	}
}

// TestStalledReaderDoesNotBlock verifies that Log returns promptly when the
// output pipe is full, and that the dropped lines are counted.
func TestStalledReaderDoesNotBlock(t *testing.T) {
	t.Run("system pipe", func(t *testing.T) {
		r, w, err := os.Pipe()
		testutil.NoError(t, err)
		defer func() { _ = r.Close() }()
		logToStalledPipe(t, r, w)
	})
	t.Run("simulated time", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r, w := io.Pipe()
			if took := logToStalledPipe(t, r, w); took != 0 {
				t.Errorf("Log() blocked for %v, want 0", took)
			}
		})
	})
}

// logToStalledPipe logs more lines to w than fit into the buffer, and only then
// reads r. It verifies that every line is either written or counted as dropped,
// and returns how long the calls to Log took.
func logToStalledPipe(t *testing.T, r io.Reader, w io.WriteCloser) time.Duration {
	t.Helper()
	files := NewFiles(FileOptions{Stdout: w, Buffer: 128 << 10, FlushInterval: 5 * time.Millisecond})
	logs, _ := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, fileLoggerJSON("/dev/stdout", ""))},
		Outputs{Files: files}, format.Options{})
	rec := telemetry.Record{ResponseCode: 200, Path: "/" + strings.Repeat("x", 1000)}
	const lines = 2000
	begin := time.Now()
	for range lines {
		logs.Log(&rec)
	}
	took := time.Since(begin)
	if files.Dropped() == 0 {
		t.Error("Dropped() = 0, want some dropped lines")
	}
	read := make(chan int)
	go func() {
		b, _ := io.ReadAll(r)
		read <- bytes.Count(b, []byte("\n"))
	}()
	files.Close()
	_ = w.Close()
	if got := <-read; uint64(got)+files.Dropped() != lines {
		t.Errorf("got %d lines written and %d dropped, want %d in total", got, files.Dropped(), lines)
	}
	return took
}

func TestLogDoesNotAllocate(t *testing.T) {
	files := NewFiles(FileOptions{Stdout: io.Discard, FlushInterval: time.Hour})
	defer files.Close()
	logs, _ := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, fileLoggerJSON("/dev/stdout", ""))},
		Outputs{Files: files}, format.Options{})
	rec := telemetry.Record{ResponseCode: 200, Path: "/x"}
	for range 1000 {
		logs.Log(&rec) // grow the buffer to its final size
	}
	if n := testing.AllocsPerRun(100, func() { logs.Log(&rec) }); n > 0 {
		t.Errorf("Log() allocates %v times, want 0", n)
	}
}
