"""Small helpers that know nothing about workflows. They import no other part of Graft, so every layer may use them."""
