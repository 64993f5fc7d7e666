package h1

import (
	"bytes"
	"cmp"
	"net/http"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// parseRequest reads a whole request head, b, into h. It lower-cases the names in b, makes one string of b, and fills h
// with its parts. On an error h has the method, if that much was legible: the answer to HEAD has no body.
func parseRequest(b []byte, buf *buffer, h *message.Head, l *Options) (framing, error) {
	var fr framing
	method, target, version, err := parseRequestLine(b, l.AcceptHTTP10)
	h.Method = method
	if err != nil {
		return fr, err
	}
	fr.version = version

	var c headerSummary
	text, err := c.parseHeaders(b, buf, target[1]-target[0], h, l)
	if err != nil {
		return fr, err
	}
	if t := text[target[0]:target[1]]; l.RejectAbsoluteURL && method != "CONNECT" {
		h.Path = t
	} else if err = parseTarget(t, h); err != nil {
		return fr, err
	}
	if err = c.applyHost(h); err != nil {
		return fr, err
	}
	if fr.kind, fr.length, err = c.bodyFraming(version); err != nil {
		return fr, err
	}
	fr.keepAlive = version == message.HTTP11 && !c.connectionOptions.close
	fr.expectsContinue = h.Fields.Has(header.Expect) && strings.EqualFold(h.Fields.Value(header.Expect), "100-continue")
	if c.upgrade != "" && l.IgnoredUpgrades != nil {
		c.removeUpgrades(l.IgnoredUpgrades.Match)
	}
	return fr, c.applyUpgrade(h, &fr)
}

// removeUpgrades removes the ignored protocols from the Upgrade header.
func (c *headerSummary) removeUpgrades(ignored func(protocol string) bool) {
	var kept []string
	for protocol := range strings.SplitSeq(c.upgrade, ",") {
		if protocol = strings.Trim(protocol, " \t"); protocol != "" && !ignored(protocol) {
			kept = append(kept, protocol)
		}
	}
	if c.upgrade = strings.Join(kept, ","); c.upgrade == "" {
		c.upgradeCount = 0
	}
}

// requestLine splits and checks the first line of b, which has all of it: method SP target SP version CRLF, with exactly one
// space between (Envoy takes tabs and several spaces). target is where the target stands in b.
func parseRequestLine(b []byte, acceptHTTP10 bool) (method string, target [2]int, v message.Version, err error) {
	eol := bytes.IndexByte(b, '\n')
	if eol < 1 || b[eol-1] != '\r' {
		return "", target, 0, badRequest("request line ends with LF instead of CRLF")
	}
	text := b[:eol-1]
	sp := bytes.IndexByte(text, ' ')
	if sp < 0 {
		return "", target, 0, badRequest("no target in the request line")
	}
	if method = knownMethod(text[:sp]); method == "" {
		return "", target, 0, badRequest("unknown method")
	}
	path, version, versioned := bytes.Cut(text[sp+1:], []byte(" "))
	target = [2]int{sp + 1, sp + 1 + len(path)}
	switch {
	case !isVisibleASCII(path):
		return method, target, 0,
			newMalformedError(http.StatusBadRequest, detailInvalidURL, "invalid character in the request target")
	case !versioned:
		return method, target, 0, newMalformedError(http.StatusUpgradeRequired, detailLowVersion, "HTTP/0.9")
	case string(version) == "HTTP/1.1":
		return method, target, message.HTTP11, nil
	case string(version) == "HTTP/1.0" && acceptHTTP10:
		return method, target, message.HTTP10, nil
	case string(version) == "HTTP/1.0":
		return method, target, 0, newMalformedError(http.StatusUpgradeRequired, detailLowVersion, "HTTP/1.0")
	case len(version) == len("HTTP/1.1") && string(version[:5]) == "HTTP/" && isDigit(version[5]) &&
		version[6] == '.' && isDigit(version[7]):
		return method, target, 0, newMalformedError(http.StatusUpgradeRequired, detailLowVersion,
			"unsupported HTTP version: HTTP/1.1 is required")
	default:
		return method, target, 0, badRequest("request line does not end with an HTTP version")
	}
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// knownMethod returns the method as a constant, or "". The list is Envoy's for HTTP/1.1 (it refuses others while
// allow_custom_methods is unset, which istiod never sets), so that a policy's list of methods means the same.
func knownMethod(b []byte) string {
	for _, m := range knownMethods {
		if string(b) == m {
			return m
		}
	}
	return ""
}

var knownMethods = [...]string{
	"GET", "POST", "HEAD", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE",
	"ACL", "BIND", "CHECKOUT", "COPY", "LINK", "LOCK", "MERGE", "MKACTIVITY", "MKCALENDAR", "MKCOL", "MOVE", "M-SEARCH",
	"NOTIFY", "PROPFIND", "PROPPATCH", "PURGE", "REBIND", "REPORT", "SEARCH", "SOURCE", "SUBSCRIBE", "UNBIND", "UNLINK",
	"UNLOCK", "UNSUBSCRIBE",
}

// parseTarget reads the request target (RFC 9112, 3.2) into Scheme, Authority and Path. Its characters are checked already.
func parseTarget(t string, h *message.Head) error {
	switch {
	case h.Method == "CONNECT":
		if !ValidAuthority(t) || !hasPort(t) {
			return newMalformedError(http.StatusBadRequest, detailInvalidURL, "the target of CONNECT is not host:port")
		}
		h.Authority = t
		return nil
	case t[0] == '/':
		h.Path = t
		return nil
	case t == "*" && h.Method == "OPTIONS":
		h.Path = t
		return nil
	}
	scheme, rest, ok := strings.Cut(t, "://")
	switch {
	case !ok:
		return newMalformedError(http.StatusBadRequest, detailInvalidURL,
			"the request target is neither a path nor an absolute URI")
	case strings.EqualFold(scheme, "http"):
		h.Scheme = "http"
	case strings.EqualFold(scheme, "https"):
		h.Scheme = "https"
	default:
		return newMalformedError(http.StatusBadRequest, detailInvalidScheme,
			"the request URI's scheme is neither http nor https")
	}
	end := strings.IndexAny(rest, "/?#")
	if end < 0 {
		end = len(rest)
	}
	h.Authority, h.Path = rest[:end], rest[end:]
	if !ValidAuthority(h.Authority) {
		return newMalformedError(http.StatusBadRequest, detailInvalidAuthority,
			"the request URI's authority is not host[:port]")
	}
	if h.Path == "" {
		h.Path = "/"
	} else if h.Path[0] != '/' { // Envoy finds no route for a query without a path, others take the path for "/"
		return newMalformedError(http.StatusBadRequest, detailInvalidURL,
			"request target has a query or fragment but no path")
	}
	return nil
}

// takeHost requires exactly one Host (RFC 9112, 3.2: also beside an absolute-form target) and makes it the authority unless
// the target has one: then Host is ignored even if it differs, and what is sent on is the target's authority in Host
// (RFC 9112, 3.2.2; Envoy the same). Envoy joins several Hosts with a comma, and takes an empty one.
func (c *headerSummary) applyHost(h *message.Head) error {
	switch {
	case c.hostCount == 0:
		return newMalformedError(http.StatusBadRequest, detailMissingHost, "the Host header is missing")
	case c.hostCount > 1:
		return newMalformedError(http.StatusBadRequest, detailInvalidAuthority, "multiple Host headers")
	case c.host == "" && h.Authority != "":
		return nil
	case !ValidAuthority(c.host):
		return newMalformedError(http.StatusBadRequest, detailInvalidAuthority,
			"Host header is not a valid host[:port]")
	}
	h.Authority = cmp.Or(h.Authority, c.host)
	return nil
}

// ValidAuthority tells whether a is host or host:port, without user information. The host is a name, an IPv4 address or
// an IPv6 address in brackets; the port is decimal, 0 to 65535.
func ValidAuthority(a string) bool {
	host, port := a, ""
	if strings.HasPrefix(a, "[") {
		end := strings.IndexByte(a, ']')
		if end < 0 {
			return false
		}
		ip, err := netip.ParseAddr(a[1:end])
		if err != nil || !ip.Is6() || ip.Zone() != "" {
			return false
		}
		if port = a[end+1:]; port == "" {
			return true
		}
		return port[0] == ':' && validPort(port[1:])
	}
	if i := strings.IndexByte(a, ':'); i >= 0 {
		host, port = a[:i], a[i+1:]
		if !validPort(port) {
			return false
		}
	}
	for i := 0; i < len(host); i++ {
		if !hostChars[host[i]] {
			return false
		}
	}
	return host != ""
}

func validPort(p string) bool {
	n, ok := header.ParseContentLength(p)
	return ok && len(p) <= 5 && n <= 65535
}

func hasPort(a string) bool { return strings.LastIndexByte(a, ':') > strings.LastIndexByte(a, ']') }

// takeUpgrade sets what the head says about a change of protocol.
func (c *headerSummary) applyUpgrade(h *message.Head, fr *framing) error {
	if strings.EqualFold(c.upgrade, "h2c") {
		// HTTP/2 by upgrade is gone from RFC 9113: the request is served as the HTTP/1.1 that it is (Envoy the same).
		h.Fields.DelName("http2-settings")
		c.upgrade, c.upgradeCount = "", 0
	}
	connect := h.Method == "CONNECT"
	switch {
	case c.upgradeCount > 0 && c.upgrade == "":
		return badRequest("empty Upgrade header") // Envoy takes it for a protocol that is not allowed
	case connect && fr.kind == chunked:
		return newMalformedError(http.StatusNotImplemented, detailTransferEncoding, "CONNECT with a body")
	case (connect || c.upgrade != "") && (fr.kind == chunked || fr.length > 0):
		// Envoy takes everything after the head of an upgrade as the new protocol's; a server would take the body first.
		return newMalformedError(http.StatusBadRequest, detailBodyDisallowed, "upgrade request has a body")
	case connect:
		h.Fields.Del(header.ContentLength) // it was 0
		fr.kind, fr.length = noBody, 0
	case c.upgrade != "":
		h.Upgrade, h.Connection = c.upgrade, c.connectionValue
	}
	return nil
}

// inHost marks the bytes of a host name or IPv4 address: RFC 3986's unreserved and sub-delims, without the comma (two Host
// lines joined by a proxy in front) and without the percent sign (a name that two readers could decode differently).
var hostChars = func() (t [256]bool) {
	for c := range t {
		t[c] = c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9'
	}
	for _, c := range []byte("-._~!$&'()*+;=") {
		t[c] = true
	}
	return t
}()

// visible tells whether b is not empty and has only visible ASCII: what a request target may have.
func isVisibleASCII[T string | []byte](b T) bool {
	for i := 0; i < len(b); i++ {
		if b[i] <= ' ' || b[i] >= 0x7f {
			return false
		}
	}
	return len(b) > 0
}

// space tells whether c is optional white space.
func isSpace(c byte) bool { return c == ' ' || c == '\t' }
