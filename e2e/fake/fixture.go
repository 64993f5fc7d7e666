package fake

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// A fixture is a text file that describes one test. It begins with a
// description in prose. Each later section begins with a line "-- NAME" or
// "-- NAME --", where NAME is one of:
//
//	mesh       MeshConfig as YAML; the waypoint takes its gateways and the Services
//	           that keep escaped slashes from defaultConfig.proxyMetadata
//	names      DNS records, one per line: a name and its addresses;
//	           after the manifests, the records change at that point
//	manifests  YAML objects in addition to testdata/base.yaml;
//	           see expandPlaceholders for the {…} placeholders
//	requests   one request per line, with its expected outcome
//	apply      manifests to apply while the mesh is running
//	delete     manifests whose objects are deleted
//	stop       pods whose applications are stopped, one per line
//	reconnect  istiod closes its streams and accepts new ones
//	log        expected proxy log lines for failed requests, from msg on,
//	           without request_id and times
//	ours       why a stock Envoy cannot run the fixture; see TestFixturesOnEnvoy
//	census     expected census entries for configuration that fails closed, is
//	           dropped or is held back, one per line; each must appear at some point,
//	           and any other such entry fails the test
//	reported   one such entry; waits until the census and a NACK to istiod
//	           contain it
//
// Sections run in order. A line in a requests section has the form
//
//	[await] [xN] METHOD TARGET [option…] => outcome…
//
// The prefix "await" retries the line until the outcome matches, because
// applied configuration takes a moment to become active. The prefix "xN" sends
// N requests. METHOD is an HTTP method, TCP, or WS for an echoing WebSocket.
// TARGET is service:port, service.namespace:port, pod/name:port or ip:port,
// followed by a path for HTTP. Later lines with the same client, address and
// protocol reuse the connection.
//
// The options are:
//
//	from=POD     the client pod (default sleep)
//	h2           use HTTP/2 with prior knowledge
//	tls          use TLS inside the tunnel
//	grpc         send a gRPC request over HTTP/2
//	sni=NAME     the TLS server name (default app.example)
//	host=NAME    the Host header (default: the service's name)
//	name:value   a request header
//	body="TEXT"  the request body
//	repeat=N     repeat the body N times
//	unsized      send the body without a content-length header
//	unfinished   send the body but never end it; requires patience
//	patience=1s  the client's timeout; if it expires, the outcome is gave-up
//	new          use a new connection
//	eager        with h2 and without tls: use a new connection, and send the
//	             headers before reading the limits in the server's SETTINGS
//	meanwhile    repeat the request on a separate client until the fixture ends
//	aside        send the request once, and continue with the next line when
//	             it has reached an echo or site application, or has ended
//	together     HTTP with xN: send the requests concurrently, for tests that
//	             need a higher rate than a busy machine reaches sequentially
//	send="TEXT"  TCP: the bytes that the client sends
//	hello=NAME   TCP: send a TLS ClientHello for NAME before those bytes
//	end          TCP: half-close the connection after sending
//	as=NAME      TCP, WS: keep the connection open as a target for later lines
//
// An outcome's value may list alternatives separated by "|", and "" is the
// empty value. The outcomes are:
//
//	403            the response status
//	pod=NAME       the pod that responded
//	pods=A,B       with xN, all pods that responded
//	spread=N       with xN, the number of pods that responded
//	body="TEXT"    the response body; body~"TEXT" matches a substring
//	length=N       the length of the response body in bytes
//	name:value     a response header; the application sets X-Path, X-Host and
//	               others, and Saw-NAME for each request header it received;
//	               "a\nb" is two header lines, and a,b is one
//	cut            the response was truncated
//	grpc=7         the grpc-status
//	details=       the response code details in the access log
//	flags=         the response flags in the access log
//	log.FIELD=     any field of the access log
//	unlogged=yes   the request is not in the access log
//	after=1s       the minimum duration
//	within=3s      the maximum duration
//	recv="TEXT"    TCP: the first bytes received; recv="" means none in 300 ms
//	closed         TCP: the connection closed without further data
//	reset=CODE     HTTP/2: the request's stream was reset
//	no-tunnel=503  the CONNECT request failed with that status
//	envoy="recv="  replaces all other outcomes on Envoy, for a reason listed in
//	               docs/reference/envoy-differences.md or e2e/parity/differences.md
type fixture struct {
	path                string
	description         string
	base                string // see Options.Base
	meshConfig          string
	wantUnsupported     []string
	wantFailureLogLines []string
	skipEnvoyReason     string
	dnsRecords          map[string][]string
	sections            []fixtureSection
}

type fixtureSection struct {
	name     string
	text     string
	requests []*fixtureRequest
}

// A fixtureRequest is one parsed line of a fixture's requests section: a
// request and its expected outcome.
type fixtureRequest struct {
	lineNumber int
	sourceText string

	retryUntilExpectationsAreMet bool
	repeatCount                  int
	method, target               string
	path                         string
	options                      map[string]string // valueless options map to ""
	headers                      [][2]string
	expectedOutcomes             []expectation
}

// An expectation is one assertion about the outcome of a request in a test
// script. For example, pod=NAME asserts which pod received the request.
type expectation struct {
	propertyToCheck  string // "status", "pod", "header NAME", etc.
	isSubstringMatch bool   // written with ~ instead of =
	wantValue        string
}

// envoyExpectation returns the result that this test script request must have
// when the script runs against Envoy instead of gowaypoint. The script
// specifies it as envoy="...", and it replaces all other expected results.
// envoyExpectation returns nil if both proxies must behave the same.
func (r *fixtureRequest) envoyExpectation() (*expectation, error) {
	for _, e := range r.expectedOutcomes {
		if e.propertyToCheck == "envoy" {
			out, err := parseExpectation(e.wantValue)
			return &out, err
		}
	}
	return nil, nil //nolint:nilnil // no override is not an error
}

func readFixture(path string) (*fixture, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return parseFixture(path, golden.ParseShort(string(b)))
}

// parseFixture returns the fixture in file. path appears in messages.
func parseFixture(path string, file golden.Archive) (*fixture, error) {
	f := &fixture{path: path, description: strings.TrimSpace(file.Description)}
	for _, section := range file.Sections {
		name, body := section.Name, strings.TrimSuffix(section.Text, "\n")
		text := strings.Split(body, "\n")
		switch name {
		case "mesh":
			f.meshConfig = body
		case "ours":
			f.skipEnvoyReason = strings.TrimSpace(body)
		case "census":
			for _, line := range text {
				if line = strings.TrimSpace(line); line != "" {
					f.wantUnsupported = append(f.wantUnsupported, line)
				}
			}
		case "reported":
			f.wantUnsupported = append(f.wantUnsupported, strings.TrimSpace(body))
			f.sections = append(f.sections, fixtureSection{name: name, text: strings.TrimSpace(body)})
		case "log":
			for _, line := range text {
				if line = strings.TrimSpace(line); line != "" {
					f.wantFailureLogLines = append(f.wantFailureLogLines, line)
				}
			}
		case "names":
			if len(f.sections) == 0 {
				f.dnsRecords = parseDNSRecords(body)
				break
			}
			f.sections = append(f.sections, fixtureSection{name: name, text: body})
		case "manifests", "apply", "delete", "stop", "reconnect":
			f.sections = append(f.sections, fixtureSection{name: name, text: body})
		case "requests":
			s := fixtureSection{name: name}
			for i, line := range text {
				if strings.TrimSpace(line) == "" || strings.HasPrefix(line, "#") {
					continue
				}
				r, err := parseRequest(line)
				if err != nil {
					return nil, fmt.Errorf("%s:%d: %w", path, section.Line+1+i, err)
				}
				r.lineNumber = section.Line + 1 + i
				s.requests = append(s.requests, r)
			}
			f.sections = append(f.sections, s)
		default:
			return nil, fmt.Errorf("%s:%d: unknown section %q", path, section.Line, name)
		}
	}
	if len(f.description) < 40 {
		return nil, fmt.Errorf("%s: the description is missing or too short, want at least 40 characters that say what the fixture tests", path)
	}
	return f, nil
}

// parseDNSRecords parses the body of a names section into addresses by name.
func parseDNSRecords(text string) map[string][]string {
	out := map[string][]string{}
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			out[words[0]] = words[1:]
		}
	}
	return out
}

func parseRequest(line string) (*fixtureRequest, error) {
	words, err := splitWords(line)
	if err != nil {
		return nil, err
	}
	r := &fixtureRequest{sourceText: strings.TrimSpace(line), repeatCount: 1, options: map[string]string{}}
	if len(words) > 0 && words[0] == "await" {
		r.retryUntilExpectationsAreMet = true
		words = words[1:]
	}
	if len(words) > 0 && words[0][0] == 'x' {
		if r.repeatCount, err = strconv.Atoi(words[0][1:]); err != nil {
			return nil, err
		}
		words = words[1:]
	}
	if len(words) < 4 {
		return nil, fmt.Errorf("want METHOD TARGET => outcome, got %q", line)
	}
	r.method = words[0]
	var slash bool
	r.target = words[1]
	if rest, isPod := strings.CutPrefix(r.target, "pod/"); isPod {
		r.target, r.path, slash = strings.Cut(rest, "/")
		r.target = "pod/" + r.target
	} else {
		r.target, r.path, slash = strings.Cut(r.target, "/")
	}
	if slash {
		r.path = "/" + r.path
	}
	outcome := false
	for _, w := range words[2:] {
		switch {
		case w == "=>":
			outcome = true
		case outcome:
			e, err := parseExpectation(w)
			if err != nil {
				return nil, err
			}
			r.expectedOutcomes = append(r.expectedOutcomes, e)
		default:
			k, v, op, err := parseKeyValueWord(w)
			if err != nil {
				return nil, err
			}
			if op == ":" {
				r.headers = append(r.headers, [2]string{k, v})
			} else {
				r.options[k] = v
			}
		}
	}
	if len(r.expectedOutcomes) == 0 {
		return nil, fmt.Errorf("no outcome in %q", line)
	}
	if hasKey(r.options, "together") && (hasKey(r.options, "new") || r.method == "TCP" || r.method == "WS") {
		return nil, fmt.Errorf("the option together cannot be combined with new, TCP or WS: %q", line)
	}
	_, err = r.envoyExpectation()
	return r, err
}

func parseExpectation(w string) (expectation, error) {
	k, v, op, err := parseKeyValueWord(w)
	switch {
	case err != nil:
		return expectation{}, err
	case op == ":":
		return expectation{propertyToCheck: "header " + k, wantValue: v}, nil
	case op == "~" && strings.Contains(k, "-"): // Only header names have a hyphen.
		return expectation{propertyToCheck: "header " + k, isSubstringMatch: true, wantValue: v}, nil
	case op == "~":
		return expectation{propertyToCheck: k, isSubstringMatch: true, wantValue: v}, nil
	case k == "closed", k == "gave-up", k == "cut":
		return expectation{propertyToCheck: k, wantValue: "yes"}, nil
	case op == "":
		if _, err := strconv.Atoi(k); err != nil {
			return expectation{}, fmt.Errorf("invalid outcome %q, want a status code, closed, gave-up, cut or KEY=VALUE", w)
		}
		return expectation{propertyToCheck: "status", wantValue: k}, nil
	}
	return expectation{propertyToCheck: k, wantValue: v}, nil
}

// parseKeyValueWord splits w, which has the form key=value, key~value,
// key:value or key. The value may be a quoted Go string.
func parseKeyValueWord(w string) (key, value, op string, err error) {
	i := strings.IndexAny(w, "=~:")
	if i < 0 {
		return w, "", "", nil
	}
	key = w[:i]
	value = w[i+1:]
	op = w[i : i+1]
	if strings.HasPrefix(value, `"`) {
		value, err = strconv.Unquote(value)
		if err != nil {
			err = fmt.Errorf("%s: %w", w, err)
		}
	}
	return key, value, op, err
}

// splitWords splits line at the spaces that are outside of quoted strings.
func splitWords(line string) ([]string, error) {
	var out []string
	for rest := strings.TrimSpace(line); rest != ""; rest = strings.TrimLeft(rest, " ") {
		end := 0
		for end < len(rest) && rest[end] != ' ' {
			if rest[end] == '"' {
				q, err := strconv.QuotedPrefix(rest[end:])
				if err != nil {
					return nil, fmt.Errorf("%w at %s", err, rest[end:])
				}
				end += len(q)
				continue
			}
			end++
		}
		out = append(out, rest[:end])
		rest = rest[end:]
	}
	return out, nil
}
