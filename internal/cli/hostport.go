package cli

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
)

// parseHostPort converts a user-supplied address to host:port form. It accepts
// 127.0.0.1:15000, localhost:15000, :15000, 15000, [::1]:15000 and ::1, each
// with an optional http:// or https:// prefix. A missing host defaults to
// 127.0.0.1. A missing port defaults to defaultPort, or is an error if
// defaultPort is 0.
func parseHostPort(text string, defaultPort uint16) (string, error) {
	rest := strings.TrimSpace(text)
	for _, scheme := range []string{"http://", "https://"} {
		if len(rest) >= len(scheme) && strings.EqualFold(rest[:len(scheme)], scheme) {
			rest = rest[len(scheme):]
		}
	}
	rest = strings.TrimSuffix(rest, "/")
	host, port := rest, ""
	if _, err := strconv.ParseUint(rest, 10, 16); err == nil {
		host = ""
		port = rest
	} else if ip, err := netip.ParseAddr(strings.Trim(rest, "[]")); err == nil {
		host = ip.String()
	} else if h, p, err := net.SplitHostPort(rest); err == nil {
		host = h
		port = p
	}
	if port == "" && defaultPort != 0 {
		port = strconv.Itoa(int(defaultPort))
	}
	if host == "" {
		host = "127.0.0.1"
	}
	number, err := strconv.ParseUint(port, 10, 16)
	_, ipErr := netip.ParseAddr(host)
	if rest == "" || err != nil || (ipErr != nil && strings.ContainsAny(host, ":/?#@ ")) {
		return "", fmt.Errorf("invalid address %q: expected host:port, such as 127.0.0.1:%d", text, max(defaultPort, 1))
	}
	return net.JoinHostPort(host, strconv.FormatUint(number, 10)), nil
}

// parseBaseURL returns the URL to which the paths of admin endpoints are
// appended. text is either an address that parseHostPort accepts or a URL with
// a path, such as that of a reverse proxy in front of the admin port.
func parseBaseURL(text string, defaultPort uint16) (string, error) {
	if u, err := url.Parse(text); err == nil && u.Host != "" {
		hasPortAndPath := u.Port() != "" && strings.Trim(u.Path, "/") != ""
		if u.Scheme == "https" || (u.Scheme == "http" && hasPortAndPath) {
			return strings.TrimSuffix(text, "/"), nil
		}
	}
	address, err := parseHostPort(text, defaultPort)
	return "http://" + address, err
}

// parseListenAddress is like parseHostPort, but for an address to listen on. An
// empty host before the colon, as in ":8080", means all local addresses instead
// of 127.0.0.1.
func parseListenAddress(text string, defaultPort uint16) (string, error) {
	address, err := parseHostPort(text, defaultPort)
	if err == nil && strings.HasPrefix(strings.TrimSpace(text), ":") &&
		!strings.HasPrefix(strings.TrimSpace(text), "::") {
		_, port, _ := net.SplitHostPort(address)
		address = ":" + port
	}
	return address, err
}
