package fake

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// A fixture is a text file of sections. The first is prose. Each other begins with a line "-- NAME":
//
//	-- mesh       MeshConfig, YAML
//	-- names      what the waypoint's DNS server answers: a name and its addresses in each line. Behind the manifests: from then on
//	-- manifests  what the cluster holds besides testdata/base.yaml, YAML; images.go has what {…} stands for
//	-- requests   one per line, and what must come of it
//	-- apply      manifests that are applied while everything goes on
//	-- delete     manifests whose objects are deleted
//	-- stop       pods, one per line, whose applications end
//	-- reconnect  istiod ends its streams, and is there again
//	-- log        one per line, what the proxy's own log says of requests that failed, from msg on and without request_id and times
//	-- ours       why no stock Envoy can carry this out, see TestFixturesOnEnvoy
//	-- census     one per line, what the census has to say at some time of what is refused or held back; of anything else it says, the test fails
//
// Sections are carried out in order. A line of requests is
//
//	[await] [xN] METHOD TARGET [how…] => outcome…
//
// await tries again until the outcome is as wanted: what was applied takes a moment. xN makes N requests. METHOD is that of HTTP,
// or TCP, or WS for a WebSocket that echoes. TARGET is service:port, service.namespace:port, pod/name:port or ip:port, with a path
// for HTTP. Connections are kept and used again by later lines with the same client, address and protocol. How:
//
//	from=POD        the client; sleep unless it is said
//	h2, tls, grpc   HTTP/2 with prior knowledge; TLS inside of the tunnel; a gRPC request over h2
//	sni=NAME        what the TLS client asks for; app.example unless it is said
//	host=NAME       the Host; the service's name unless it is said
//	name:value      a header
//	body="TEXT"     a body
//	repeat=N        repeats the body N times
//	unsized         sends the body without a content-length header
//	unfinished      sends the body but never ends it; requires patience
//	patience=1s     the client gives up after that; the outcome is gave-up
//	new             a connection of its own
//	meanwhile       repeats the request on a separate client until the fixture ends
//	aside           sends the request once without waiting for its response
//	together        HTTP, with xN: all at once. For what needs many requests within a time, which a busy machine does not make one by one
//	send="TEXT"     TCP: what the client sends
//	hello=NAME      TCP: what a TLS client says first that wants to talk to NAME, before what send says
//	end             TCP: the client ends its direction after that
//	as=NAME         TCP, WS: the connection stays open, and later lines name it as their target
//
// Outcomes; values may be alternatives separated by |, and "" stands for nothing:
//
//	403             the status
//	pod=NAME        who answered
//	pods=A,B        all who answered, with xN
//	spread=N        the number of pods that responded, with xN
//	body="TEXT"     the body; body~"TEXT" is a part of it
//	length=N        the length of the response body in bytes
//	name:value      a header of the answer; the application's are X-Path, X-Host …, and Saw-NAME for each header that it got
//	cut             the answer ended before its end
//	grpc=7          grpc-status
//	details=, flags=, log.FIELD=   what the access log says
//	unlogged=yes                   the access log says nothing
//	after=1s, within=3s            how long it took
//	recv="TEXT"     TCP: what came first; recv="" that nothing came within 300 ms
//	closed          TCP: the connection ended, without a byte more
//	reset=CODE      the request's stream was reset, HTTP/2
//	no-tunnel=503   the CONNECT got that status
//	envoy="recv="   the outcome that Envoy gives in the place of all others, for a reason that docs/reference/envoy-differences.md has
type fixture struct {
	path            string
	description     string
	meshConfig      string
	wantCensus      []string
	wantLog         []string
	skipEnvoyReason string
	dnsRecords      map[string][]string
	sections        []fixtureSection
}

type fixtureSection struct {
	name     string
	text     string
	requests []*requestLine
}

// request is one line.
type requestLine struct {
	line   int
	source string

	await          bool
	repeatCount    int
	method, target string
	path           string
	options        map[string]string // of the words with =, and of those without
	headers        [][2]string
	want           []expectation
}

// expectation is one word of an outcome.
type expectation struct {
	key         string // "status", "pod", …, or "header NAME"
	isSubstring bool   // ~ instead of =
	value       string
}

// onEnvoy is what a real Envoy gives in the place of all others; nil: the same.
func (r *requestLine) envoyExpectation() (*expectation, error) {
	for _, e := range r.want {
		if e.key == "envoy" {
			out, err := parseExpectation(e.value)
			return &out, err
		}
	}
	return nil, nil //nolint:nilnil // as said
}

func readFixture(path string) (*fixture, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	f := &fixture{path: path}
	name := "prose"
	var text []string
	start := 1
	end := func() error {
		body := strings.Join(text, "\n")
		switch name {
		case "prose":
			f.description = strings.TrimSpace(body)
		case "mesh":
			f.meshConfig = body
		case "ours":
			f.skipEnvoyReason = strings.TrimSpace(body)
		case "census":
			for _, line := range text {
				if line = strings.TrimSpace(line); line != "" {
					f.wantCensus = append(f.wantCensus, line)
				}
			}
		case "log":
			for _, line := range text {
				if line = strings.TrimSpace(line); line != "" {
					f.wantLog = append(f.wantLog, line)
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
					return fmt.Errorf("%s:%d: %w", path, start+i, err)
				}
				r.line = start + i
				s.requests = append(s.requests, r)
			}
			f.sections = append(f.sections, s)
		default:
			return fmt.Errorf("%s:%d: no section is called %q", path, start-1, name)
		}
		return nil
	}
	for i, line := range strings.Split(string(b), "\n") {
		if next, ok := strings.CutPrefix(line, "-- "); ok {
			if err := end(); err != nil {
				return nil, err
			}
			name, text, start = strings.TrimSpace(next), nil, i+2
			continue
		}
		text = append(text, line)
	}
	if err := end(); err != nil {
		return nil, err
	}
	if len(f.description) < 40 {
		return nil, fmt.Errorf("%s: begins without saying what it shows and why", path)
	}
	return f, nil
}

// namesOf reads a section of names.
func parseDNSRecords(text string) map[string][]string {
	out := map[string][]string{}
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			out[words[0]] = words[1:]
		}
	}
	return out
}

func parseRequest(line string) (*requestLine, error) {
	words, err := splitWords(line)
	if err != nil {
		return nil, err
	}
	r := &requestLine{source: strings.TrimSpace(line), repeatCount: 1, options: map[string]string{}}
	if len(words) > 0 && words[0] == "await" {
		r.await, words = true, words[1:]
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
			r.want = append(r.want, e)
		default:
			k, v, op, err := parseWord(w)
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
	if len(r.want) == 0 {
		return nil, fmt.Errorf("no outcome in %q", line)
	}
	if hasKey(r.options, "together") && (hasKey(r.options, "new") || r.method == "TCP" || r.method == "WS") {
		return nil, fmt.Errorf("together is for requests of HTTP that share a client: %q", line)
	}
	_, err = r.envoyExpectation()
	return r, err
}

func parseExpectation(w string) (expectation, error) {
	k, v, op, err := parseWord(w)
	switch {
	case err != nil:
		return expectation{}, err
	case op == ":":
		return expectation{key: "header " + k, value: v}, nil
	case op == "~" && strings.Contains(k, "-"): // Only header names have a hyphen.
		return expectation{key: "header " + k, isSubstring: true, value: v}, nil
	case op == "~":
		return expectation{key: k, isSubstring: true, value: v}, nil
	case k == "closed", k == "gave-up", k == "cut":
		return expectation{key: k, value: "yes"}, nil
	case op == "":
		if _, err := strconv.Atoi(k); err != nil {
			return expectation{}, fmt.Errorf("%q is no outcome", w)
		}
		return expectation{key: "status", value: k}, nil
	}
	return expectation{key: k, value: v}, nil
}

// parseWord takes key=value, key~value, key:value or key apart; the value may be a Go string in quotes.
func parseWord(w string) (key, value, op string, err error) {
	i := strings.IndexAny(w, "=~:")
	if i < 0 {
		return w, "", "", nil
	}
	key, value, op = w[:i], w[i+1:], w[i:i+1]
	if strings.HasPrefix(value, `"`) {
		value, err = strconv.Unquote(value)
		if err != nil {
			err = fmt.Errorf("%s: %w", w, err)
		}
	}
	return key, value, op, err
}

// split splits at spaces outside of quotes.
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
