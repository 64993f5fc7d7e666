package fake

import (
	"bufio"
	"fmt"
	"net"
	"net/textproto"
	"strings"
)

// serveLenientHTTP runs an HTTP/1.1 server that splits the request line at any
// run of spaces (RFC 9112, section 3), and returns the target in X-Path.
func serveLenientHTTP(_ *Pod, l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = c.Close() }()
			r := textproto.NewReader(bufio.NewReader(c))
			for {
				line, _ := r.ReadLine()
				words := strings.Fields(line)
				if _, err := r.ReadMIMEHeader(); err != nil || len(words) != 3 {
					return
				}
				fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nX-Path: %s\r\nContent-Length: 0\r\n\r\n", words[1])
			}
		}()
	}
}
