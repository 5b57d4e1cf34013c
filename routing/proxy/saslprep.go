package proxy

import (
	"bytes"
	"net"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/xdg-go/stringprep"
)

// scramPassword normalizes a password for SCRAM as PostgreSQL does, with SASLprep (RFC 4013).
// pgx applies only a weaker normalization. A password that SASLprep rejects is used unchanged.
func scramPassword(password string) string {
	prepared, err := stringprep.SASLprep.Prepare(password)
	if err != nil || prepared == "" || !utf8.ValidString(password) {
		return password
	}
	return prepared
}

// scramDetector normalizes the password in cfg if the server's first message asks for SCRAM.
// Other authentication methods use the password as it is.
type scramDetector struct {
	net.Conn
	cfg  *pgconn.Config
	head []byte // the first bytes from the server
}

func (c *scramDetector) Read(b []byte) (int, error) {
	const headLength = 9 // message type, length and authentication code
	n, err := c.Conn.Read(b)
	if missing := headLength - len(c.head); missing > 0 {
		c.head = append(c.head, b[:min(n, missing)]...)
		if len(c.head) == headLength && c.head[0] == 'R' && bytes.Equal(c.head[5:], authSASL) {
			c.cfg.Password = scramPassword(c.cfg.Password)
		}
	}
	return n, err
}
