package cli

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
)

// hostPort reads an address as people write it: 127.0.0.1:15000, localhost:15000, :15000, 15000, [::1]:15000, ::1, and the same after http://. What is missing
// is the standard port, if there is one, and this machine.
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
		host, port = "", rest
	} else if ip, err := netip.ParseAddr(strings.Trim(rest, "[]")); err == nil {
		host = ip.String()
	} else if h, p, err := net.SplitHostPort(rest); err == nil {
		host, port = h, p
	}
	if port == "" && defaultPort != 0 {
		port = strconv.Itoa(int(defaultPort))
	}
	if host == "" {
		host = "127.0.0.1"
	}
	number, err := strconv.ParseUint(port, 10, 16)
	_, ipErr := netip.ParseAddr(host)
	if rest == "" || err != nil || ipErr != nil && strings.ContainsAny(host, ":/?#@ ") {
		return "", fmt.Errorf("invalid address %q: expected host:port, such as 127.0.0.1:%d", text, max(defaultPort, 1))
	}
	return net.JoinHostPort(host, strconv.FormatUint(number, 10)), nil
}

// baseURL is what paths of an admin port are put behind: an address in any form of hostPort, or a URL with a path, such as that of a proxy before it.
func parseBaseURL(text string, defaultPort uint16) (string, error) {
	if u, err := url.Parse(text); err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" &&
		(u.Scheme == "https" || u.Port() != "" && strings.Trim(u.Path, "/") != "") {
		return strings.TrimSuffix(text, "/"), nil
	}
	address, err := parseHostPort(text, defaultPort)
	return "http://" + address, err
}

// listenAddress is hostPort for a port that is to be opened. There, no host before the colon means all addresses of this machine.
func parseListenAddress(text string, defaultPort uint16) (string, error) {
	address, err := parseHostPort(text, defaultPort)
	if err == nil && strings.HasPrefix(strings.TrimSpace(text), ":") &&
		!strings.HasPrefix(strings.TrimSpace(text), "::") {
		_, port, _ := net.SplitHostPort(address)
		address = ":" + port
	}
	return address, err
}
