package reference

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// ioTimeout is the time limit for one response and for establishing a
// connection.
const ioTimeout = 20 * time.Second

// A Conn is a connection to Envoy. It is not safe for concurrent use.
type Conn struct {
	envoy   *Envoy
	spec    *pair.ConnSettings
	netConn net.Conn
	reader  *bufio.Reader
}

// Dial opens a connection with the addresses in c, and sends the PROXY header
// or performs the TLS handshake that c specifies.
func (e *Envoy) Dial(ctx context.Context, c *pair.ConnSettings) (*Conn, error) {
	d := net.Dialer{Timeout: ioTimeout}
	network, address := "unix", unixSocketPath(e.dir, c.Listener)
	if !c.Listener.UnixSocket {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.Source, 0))
		network = "tcp"
		address = netip.AddrPortFrom(c.Destination, e.Port(c.Listener)).String()
	}
	raw, err := d.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	conn := &Conn{envoy: e, spec: c, netConn: raw}
	if err := conn.handshake(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	conn.reader = bufio.NewReaderSize(conn.netConn, 64<<10)
	return conn, nil
}

func (c *Conn) handshake(ctx context.Context) error {
	if err := c.netConn.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	if c.spec.HasProxyProtocolHeader() {
		_, err := c.netConn.Write(proxyProtocolV2Header(c.spec.ProxyProtocolSource, c.spec.ProxyProtocolDestination,
			nil))
		if err != nil {
			return err
		}
	}
	if !c.spec.Listener.TLS {
		return nil
	}
	config := &tls.Config{
		ServerName:         c.spec.ServerName,
		InsecureSkipVerify: true, // the server's identity is irrelevant
	}
	if c.spec.ClientCert != nil {
		cert, err := c.envoy.clientCert(c.spec.ClientCert)
		if err != nil {
			return err
		}
		config.Certificates = []tls.Certificate{cert}
	}
	t := tls.Client(c.netConn, config)
	c.netConn = t
	return t.HandshakeContext(ctx)
}

// Close closes the connection.
func (c *Conn) Close() { _ = c.netConn.Close() } // all responses have been read

func (c *Conn) send(b []byte) error {
	if err := c.netConn.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	_, err := c.netConn.Write(b)
	return err
}

// A proxyTLV is a type-length-value field of a PROXY header.
type proxyTLV struct {
	tlvType byte
	value   string
}

// proxyProtocolV2Header returns a PROXY protocol version 2 header.
func proxyProtocolV2Header(source, destination netip.AddrPort, fields []proxyTLV) []byte {
	var body []byte
	family := byte(0x11) // TCP over IPv4
	if source.Addr().Is6() {
		family = 0x21
	}
	body = append(append(body, source.Addr().AsSlice()...), destination.Addr().AsSlice()...)
	body = binary.BigEndian.AppendUint16(body, source.Port())
	body = binary.BigEndian.AppendUint16(body, destination.Port())
	for _, f := range fields {
		body = append(binary.BigEndian.AppendUint16(append(body, f.tlvType), uint16(len(f.value))),
			f.value...) // values are short
	}
	b := append([]byte("\r\n\r\n\x00\r\nQUIT\n"), 0x21, family)
	// The header is short.
	return append(binary.BigEndian.AppendUint16(b, uint16(len(body))), body...)
}

// A Query is a request to be evaluated by one of the loaded policy sets.
type Query struct {
	PolicySet int
	Request   *pair.Request
}

// RunQueries sends queries on a connection described by c and calls onReply
// with each reply. It reconnects if Envoy closes the connection. Requests are
// not pipelined, because Envoy 1.40 may then stall after the second request or
// close the connection.
func (e *Envoy) RunQueries(
	ctx context.Context, c *pair.ConnSettings, queries []Query, onReply func(Query, *Reply),
) error {
	var conn *Conn
	defer func() {
		if conn != nil {
			conn.Close()
		}
	}()
	var buf []byte
	for _, q := range queries {
		if conn == nil {
			var err error
			if conn, err = e.Dial(ctx, c); err != nil {
				return err
			}
		}
		buf = q.Request.AppendHTTP1(buf[:0], strconv.Itoa(q.PolicySet))
		reply, err := conn.roundTrip(buf, q.Request.Method == http.MethodHead)
		if err != nil {
			return fmt.Errorf("sending %q to envoy on %v: %w", buf, c, errors.Join(err, ctx.Err()))
		}
		onReply(q, reply)
		if reply.closesConn {
			conn.Close()
			conn = nil
		}
	}
	return nil
}

func (c *Conn) roundTrip(request []byte, head bool) (*Reply, error) {
	if err := c.send(request); err != nil {
		return nil, err
	}
	return c.readReply(head)
}
