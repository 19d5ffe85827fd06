"""Covers a page that has lost its console. Only the browser can notice that, so this is a script."""

from nicegui import ui

_NOTICE = """
<style>
#qk-disconnected { display: none; position: fixed; inset: 0; z-index: 10001; backdrop-filter: grayscale(1);
  background: color-mix(in srgb, var(--qk-paper) 55%, transparent) }
#qk-disconnected p { margin: 0; padding: 1.2rem; background: #c0392b; color: white;
  font-size: 16px; font-weight: 600 }
.qk-disconnected #qk-disconnected { display: block }
.qk-disconnected [aria-label="verdict"], #popup { visibility: hidden }
</style>
<div id="qk-disconnected"><p role="alert"></p></div>
<script>
(() => {
  let lastContact = new Date();
  let misses = 0;
  setInterval(() => {
    if (!window.did_handshake || window.socket.connected) {
      lastContact = new Date();
      misses = 0;
    } else if (++misses === 2) {  // the first may be that of a page which is being left
      const since = lastContact.toISOString().slice(0, 19).replace("T", " ");
      document.querySelector("#qk-disconnected p").textContent = `Disconnected since ${since} UTC. ` +
        "Nothing on this page is current. If qkms console has ended, start it again, and open its new link.";
    }
    document.documentElement.classList.toggle("qk-disconnected", misses >= 2);
  }, 500);
})();
</script>
"""


def add_disconnection_notice() -> None:
    """Adds the notice to the current page. It goes away if the connection returns."""
    ui.add_body_html(_NOTICE)
