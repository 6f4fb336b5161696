package ddq

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"google.golang.org/grpc/resolver"
)

var errAddressForm = errors.New("give HOST:PORT, ipv4:IP:PORT,IP:PORT, ipv6:[IP]:PORT,[IP]:PORT or unix:PATH")

// A target is an address in the form that gRPC for Go takes.
type target struct {
	name      string
	servers   serverList // set for ipv4: and ipv6:
	authority string     // set if the name is not that of the first server
	// mistake explains failed calls. Connect does not return it, because a program may give a
	// placeholder to a client that it never uses, or test an outage with port 0.
	mistake error
}

// parseAddress translates the forms that only gRPC for Python knows, and passes the others on.
func parseAddress(address string, proxyOf func(*http.Request) (*url.URL, error)) target {
	if scheme, path, ok := strings.Cut(address, ":"); ok && (scheme == "unix" || scheme == "unix-abstract") {
		return target{name: scheme + ":" + socketPath(scheme, path)} // A path may end with a space.
	}
	address = strings.TrimSpace(address)
	scheme, list, hasScheme := strings.Cut(address, ":")
	// A host may be called ipv4, and a program may have its own resolver for the scheme.
	if !hasScheme || (scheme != "ipv4" && scheme != "ipv6") || isPort(list) || resolver.Get(scheme) != nil {
		return target{name: address}
	}
	if decoded, err := url.PathUnescape(list); err == nil {
		list = decoded
	}
	var servers serverList
	for entry := range strings.SplitSeq(trimSlashes(list), ",") {
		if entry = strings.TrimSpace(entry); entry == "" {
			continue
		}
		server, err := netip.ParseAddrPort(entry)
		if err != nil || server.Port() == 0 || server.Addr().Is4() != (scheme == "ipv4") {
			return target{name: address, mistake: fmt.Errorf("%q is not an %s address with a port; %w", entry, scheme, errAddressForm)}
		}
		servers = append(servers, server)
	}
	if servers == nil {
		return target{name: address, mistake: errAddressForm}
	}
	return servers.target(proxyOf)
}

// target names the first server that needs a proxy, if any does: gRPC applies no_proxy to each
// server, but only if the name of the target needs a proxy.
func (l serverList) target(proxyOf func(*http.Request) (*url.URL, error)) target {
	nameOf := func(server netip.AddrPort) string {
		return netip.AddrPortFrom(server.Addr().WithZone(""), server.Port()).String()
	}
	at := max(0, slices.IndexFunc(l, func(server netip.AddrPort) bool {
		proxy, _ := proxyOf(&http.Request{URL: &url.URL{Scheme: "https", Host: nameOf(server)}})
		return proxy != nil
	}))
	t := target{name: l.Scheme() + ":///" + nameOf(l[at]), servers: l}
	if at > 0 {
		// As in Python, TLS looks for the first address in the certificate of every server.
		t.authority = nameOf(l[0])
	}
	return t
}

// socketPath expands ~ as the ddq command does, and decodes a relative path as gRPC does an absolute one.
func socketPath(scheme, path string) string {
	if _, err := os.Lstat(path); err == nil {
		return path
	}
	if rest, ok := strings.CutPrefix(strings.TrimPrefix(path, "//"), "~/"); ok && scheme == "unix" {
		if home, err := os.UserHomeDir(); err == nil {
			return strings.TrimSuffix(home, "/") + "/" + rest
		}
	}
	if decoded, err := url.PathUnescape(path); err == nil && !strings.HasPrefix(path, "/") {
		return decoded
	}
	return path
}

// trimSlashes removes the one or three slashes that may follow a scheme. Two precede a name server.
func trimSlashes(text string) string {
	if strings.HasPrefix(text, "//") {
		return strings.TrimPrefix(text, "///")
	}
	return strings.TrimPrefix(text, "/")
}

// isLoopback reports whether all servers of the target are on the loopback interface.
func (t target) isLoopback() bool {
	for _, server := range t.servers {
		if !server.Addr().IsLoopback() {
			return false
		}
	}
	host, _, _ := net.SplitHostPort(trimSlashes(strings.TrimPrefix(t.name, "dns:")))
	return t.servers != nil || strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

// checkTarget returns advice if no retry could reach a canonical target. gRPC takes any
// text without a known scheme for a host name. A program's own resolver may accept any target.
func checkTarget(canonical string) error {
	scheme, rest, _ := strings.Cut(canonical, "://")
	authority, endpoint, _ := strings.Cut(rest, "/")
	switch scheme {
	case "unix", "unix-abstract":
		if authority != "" || endpoint == "" {
			return errors.New("give unix:PATH, unix:///ABSOLUTE/PATH or unix-abstract:NAME")
		}
	case "dns":
		if !isHost(endpoint) {
			return errAddressForm
		}
	}
	return nil
}

// isHost reports whether the text is a host with an optional port.
func isHost(text string) bool {
	if _, err := netip.ParseAddr(text); err == nil {
		return true
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port, err = net.SplitHostPort(text + ":443")
	}
	isOnlyPort := strings.Trim(text, "0123456789") == ""
	return err == nil && !isOnlyPort && !strings.ContainsAny(host, ",;/@\"' ") && isPort(port)
}

// isPort reports whether the text is the number of a port or the name of a service.
func isPort(text string) bool {
	port, err := net.LookupPort("tcp", text)
	return err == nil && port > 0
}

// A serverList is a resolver with fixed addresses. gRPC connects to the first server that answers.
type serverList []netip.AddrPort

func (serverList) Scheme() string                        { return "ddq-list" }
func (serverList) ResolveNow(resolver.ResolveNowOptions) {}
func (serverList) Close()                                {}

func (l serverList) Build(_ resolver.Target, conn resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	var state resolver.State
	for _, server := range l {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: server.String()})
	}
	return l, conn.UpdateState(state)
}
