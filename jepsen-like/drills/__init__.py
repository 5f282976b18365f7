"""Failures and procedures on three machines, judged by the visitors of their sites."""
