"""Shell commands that create certificates in the current directory."""

NEW_KEY = "openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
NEW_CA = f"{NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.pem -days 365 -addext basicConstraints=CA:true"


def new_node_certificate(days: int, ip: str = "127.0.0.1") -> str:
    files = "-keyout node1.key -out node1.pem -CA ca.pem -CAkey ca.key"
    return f"{NEW_KEY} -subj /CN=node1 {files} -days {days} -addext subjectAltName=IP:{ip},URI:gorums://node/1"
