package ddq

import "regexp"

const (
	atConnectionLimit = "at its connection limit (--connections-max-count); see the server's log"
	closedByPeer      = `(EOF|((read|write) tcp \S+ (read|write): )?(broken pipe|connection reset by peer))`
)

// gRPC's messages for a connection that the server closed before it sent anything. A server at its
// connection limit does that, so a close after the TLS handshake has another cause.
var (
	closedBeforeTLS   = regexp.MustCompile(`authentication handshake failed: ` + closedByPeer)
	closedBeforeHTTP2 = regexp.MustCompile(`(^|balancer error: |server preface: |failed to write [a-z ]+: )` + closedByPeer)
)

// closedAtOnceHint returns the possible causes to append to gRPC's message, or "" for another failure.
func closedAtOnceHint(message string, usesTLS bool) string {
	switch {
	case closedBeforeTLS.MatchString(message):
		return "; the server may be starting, or " + atConnectionLimit
	case !usesTLS && closedBeforeHTTP2.MatchString(message):
		return "; the server may be starting, require TLS, or be " + atConnectionLimit
	}
	return ""
}
